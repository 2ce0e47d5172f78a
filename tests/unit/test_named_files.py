"""Every file that a config names is looked at before anything starts, and what is wrong with it is said in one line."""

import json
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from huggingface_hub import constants
from own_config import on_rows

from raft_ray import models
from raft_ray.checks import check
from raft_ray.checks.preflight import preflight
from raft_ray.config import Config, ModelConfig, settings
from raft_ray.config.keys import entry_type, keys
from raft_ray.config.resume import settle_names
from raft_ray.errors import RaftError
from raft_ray.runs.folders import check_run_dir
from raft_ray.storage.files import home

ROW = {"prompt": "What?", "answer": "This."}

ROLES = ("refine.enabled=true", "refine.fuser=self", "eval.judges=[self]", "eval.open=asked.jsonl")
"""With them every prompt file is read."""
DOMAIN = ("data.domains.big.train=asked.jsonl",)
FILES: dict[str, tuple[str, tuple[str, ...]]] = {
    "data.train": ("rows.jsonl", ()),
    "data.test": ("rows.parquet", ()),
    "data.system": ("system.txt", ()),
    "eval.general": ("general.jsonl", ()),
    "eval.validation": ("rows.jsonl", ("eval.every=1", "eval.validation_ifeval_rows=0")),
    "eval.open": ("open.jsonl", ROLES),
    "eval.judge_prompt": ("prompt.txt", ROLES),
    "eval.open_prompt": ("prompt.txt", ROLES),
    "refine.rewrite_prompt": ("prompt.txt", ROLES),
    "refine.fuse_prompt": ("prompt.txt", ROLES),
    "refine.solve_prompt": ("prompt.txt", (*ROLES, "refine.solve=true")),
    "refine.judge_prompt": ("prompt.txt", (*ROLES, "refine.judges=[self]")),
    "distill.rehearsal.prompts": ("rows.jsonl", ("distill.rehearsal.rows=1",)),
    "teacher.template": ("prompt.txt", ("distill.method=raft",)),
    "model.path": ("./model", ()),
    "model.adapter": ("./adapter", ()),
    "teacher.path": ("./model", ()),
    "data.domains.big.train": ("rows.jsonl", ()),
    "data.domains.big.test": ("rows.parquet", DOMAIN),
    "data.domains.big.teacher": ("./model", DOMAIN),
    "eval.base": ("./model", ()),
    "run.earlier": ("earlier", ()),
    "refine.models.big.path": ("./model", ("refine.enabled=true", "refine.rewriter=big")),
    "eval.entailment_model": ("./model", ("data.test=asked.jsonl", "eval.domain_metric=entailment")),
    "refine.embedder": ("./model", ("refine.enabled=true",)),
}
"""By key: the name of a file or folder, and what else must be set for it to be read."""

NAMES = {
    *(
        "run.dir",
        "run.storage",
        "run.ray_address",
        "model.date",
        "model.revision",
        "data.language",
        "data.train_split",
        "data.test_split",
        "distill.rehearsal.split",
    ),
    *(f"data.columns.{name}" for name in ("prompt", "input", "answer", "answers", "choices", "messages", "reasoning")),
    *("distill.reworder", "refine.rewriter", "refine.fuser", "refine.models.big.base_url", "refine.models.big.model"),
    *("data.documents.writer", "data.columns.teacher_context", "distill.refusal"),
    "refine.fallback_model",  # It is opened only if it is needed, and the run goes on without it.
    *("refine.models.big.api_key_env", "learner.lora.target_modules", "compare.source"),
    "refine.entailment_model",
    "data.encoding",
    "refine.grader",
    *("teacher.api_key_env", "data.domains.big.api_key_env"),
}
"""Keys with texts that name no file to read, or one without which a run goes on."""

FAULTS: dict[str, Callable[[Path], object]] = {
    "missing": lambda path: None,
    "a folder": Path.mkdir,
    "no UTF-8": lambda path: path.write_bytes(b"\xff\xfe\x80\n"),
    "empty": Path.touch,
}


def _looked_at(folder: Path, *overrides: str) -> Config:
    """A config that passed everything that is looked at before a run starts."""
    (folder / "asked.jsonl").write_text(json.dumps(ROW) + "\n")
    if any(each.startswith("data.domains") for each in overrides):
        config = settings.load("smoke", ["refine.enabled=false", "distill.target=gold", "run.baselines=[]", *overrides])
    else:
        config = on_rows(folder, [ROW], "eval.open_max_new_tokens=9", *overrides)
    check(config)
    preflight(config)
    return config


def _refusal(folder: Path, *overrides: str) -> str:
    with pytest.raises(RaftError) as refused:
        _looked_at(folder, *overrides)
    assert "\n" not in str(refused.value)
    assert refused.value.exit_code == 2
    return str(refused.value)


def test_every_key_that_takes_text_is_known_to_name_a_file_or_not() -> None:
    found = {key for key, kind in keys().items() if kind in (str, str | None, str | list[str], str | list[str] | None)}
    for key, kind in keys().items():
        if entry := entry_type(kind):
            found |= {f"{key}.big.{name}" for name, kind in entry.__annotations__.items() if kind in (str, str | None)}
    assert found == FILES.keys() | NAMES


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("key", FILES)
def test_a_file_that_cannot_be_read_is_named_with_its_key(key: str, fault: str, workspace: Path) -> None:
    name, others = FILES[key]
    FAULTS[fault](workspace / name)
    said = _refusal(workspace, *others, f"{key}={name}")
    assert f"{key}={name}" in said


@pytest.mark.parametrize("key", [key for key, (name, _) in FILES.items() if name == "prompt.txt"])
def test_a_prompt_in_the_place_of_its_file_is_told_from_a_missing_file(key: str, workspace: Path) -> None:
    said = _refusal(workspace, *FILES[key][1], f"{key}={'Think well. ' * 30}Here is {{prompt}}, and {{answer}}")
    assert said == f"{key}: takes a file, not the prompt itself; write it into one, and name that"


@pytest.mark.parametrize("text", ["http://localhost:PORT/v1", "s3://[bucket]/x", "<path/to/it>"])
@pytest.mark.parametrize("key", sorted(FILES.keys() | NAMES))
def test_no_placeholder_that_was_left_in_any_key_ends_in_a_traceback(key: str, text: str, workspace: Path) -> None:
    others = FILES[key][1] if key in FILES else ("refine.enabled=true",) * key.startswith("refine.")
    with suppress(RaftError):
        check_run_dir(_looked_at(workspace, *others, f"{key}={text}"))


@pytest.mark.parametrize("name", ["acme/qa-v1.1", "acme/wiki:2023.en", "acme/qa@v1.x"])
def test_a_data_set_with_a_dot_in_its_name_gives_training_rows_and_test_questions(name: str) -> None:
    check(settings.load("smoke", [f"data.train={name}", f"data.test={name}"]))


@pytest.mark.parametrize("key", ["data.train", "data.test"])
def test_rows_whose_path_cannot_be_followed_are_named_and_not_the_folder_that_keeps_them(
    key: str, workspace: Path
) -> None:
    name = f"{'x' * 300}.jsonl"
    assert _refusal(workspace, f"{key}={name}").startswith(f"{key}={name}: File name too long")


MODEL_FAULTS = [
    (key, name, fault)
    for key in ("model.path", "teacher.path", "refine.models.big.path")
    for name in ("config.json", "generation_config.json", "tokenizer.json", "model.safetensors")
    for fault in FAULTS
    # A model needs no generation config, and the weights of other models are the engines' to read.
    if (name, fault) != ("generation_config.json", "missing")
    # What is said of a file is the same under every key.
    if key == "model.path" or fault == ("missing" if name == "model.safetensors" else "no UTF-8")
]


@pytest.mark.parametrize(("key", "name", "fault"), MODEL_FAULTS)
def test_a_model_folders_file_that_cannot_be_read_is_named_with_the_key(
    key: str, name: str, fault: str, workspace: Path, tiny_model: Path
) -> None:
    shutil.copytree(tiny_model, workspace / "model")
    (workspace / "model" / name).unlink()
    FAULTS[fault](workspace / "model" / name)
    said = _refusal(workspace, *FILES[key][1], f"{key}=./model")
    assert key in said
    assert "./model" in said or "model/" in said


@pytest.mark.parametrize("content", [b"{", b"[]", b'{"eos_token_id": "end"}'])
def test_a_generation_config_that_cannot_be_used_is_named(content: bytes, workspace: Path, tiny_model: Path) -> None:
    shutil.copytree(tiny_model, workspace / "model")
    (workspace / "model" / "generation_config.json").write_bytes(content)
    assert "generation" in _refusal(workspace, "model.path=./model")


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("extends", [False, True])
def test_a_config_file_that_cannot_be_read_is_named(extends: bool, fault: str, workspace: Path) -> None:
    FAULTS[fault](workspace / "mine.yaml")
    if extends:
        (workspace / "top.yaml").write_text("extends: ./mine.yaml\n")
    with pytest.raises(RaftError) as refused:
        check(settings.load("./top.yaml" if extends else "./mine.yaml"))
    # An empty file sets nothing, so that the data is missing.
    assert ("data.train is missing" if fault == "empty" else "mine.yaml") in str(refused.value)


@pytest.fixture
def commits(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Those at which a hub has whatever it is asked for, the last one now."""
    known = ["0" * 40]
    monkeypatch.setattr("raft_ray.system.hub.ask_hub", lambda: None)
    monkeypatch.setattr("huggingface_hub.resolve_revision", lambda *_, **__: SimpleNamespace(resolved=known[-1]))
    return known


@pytest.mark.parametrize("key", FILES)
def test_a_run_notes_the_commit_of_each_name_that_the_hub_is_asked_for_and_goes_on_with_it(
    key: str, workspace: Path, commits: list[str]
) -> None:
    others, own = FILES[key][1], f"compare.overrides.mine.{key}"
    of_hub = re.search("the hub|sentence-transformers", _refusal(workspace, *others, f"{key}=nobody/nothing"))
    for number, named in enumerate((f"{key}=acme/tiny", f"{own}=acme/tiny", f"{own}=acme/tiny@v1")):
        keys = [named, f"run.dir=runs/{number}", "run.auto=[]"]
        first, again = settings.load("smoke", keys), settings.load("smoke", [*keys, "run.resume=true"])
        settle_names(first, [])
        assert (commits[0] in str(settings.flatten(first))) == bool(of_hub)
        Path(first.run.dir).mkdir(parents=True)
        settings.save(first, Path(first.run.dir, "config.yaml"))
        commits.append("1" * 40)
        settle_names(again, [])
        again.run.resume = False
        assert again == first
        commits.pop()


def test_names_in_lists_are_noted_with_their_commits_and_files_are_none(workspace: Path, commits: list[str]) -> None:
    config = settings.load("smoke", ["data.train=[acme/a:2023.en,b.jsonl]", "compare.models={theirs: [acme/c, d]}"])
    (workspace / "d").mkdir()
    settle_names(config, [])
    assert config.data.train == [f"acme/a:2023.en@{commits[0]}", "b.jsonl"]
    assert config.compare.models == {"theirs": [f"acme/c@{commits[0]}", "d"]}


@pytest.mark.parametrize("key", ["model.path", "teacher.path", "refine.models.big.path", "refine.embedder"])
@pytest.mark.parametrize("name", ["nobody/nothing", "nothing"])
def test_a_model_that_the_hub_does_not_give_is_named_before_anything_starts(
    key: str, name: str, workspace: Path
) -> None:
    assert f"{key}={name}" in _refusal(workspace, *FILES[key][1], f"{key}={name}")


def test_a_hub_that_does_not_answer_is_asked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[object] = []

    def asks(address: str, timeout: float) -> None:
        asked.append(address)
        raise ConnectionError("no network")

    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
    monkeypatch.setattr("huggingface_hub.get_session", lambda: SimpleNamespace(head=asks))
    with pytest.raises(RaftError, match=r"model\.path=nobody/nothing: cannot be fetched .* does not answer.* folder"):
        models.model_context("nobody/nothing", ModelConfig())
    assert (asked, constants.HF_HUB_OFFLINE) == ([constants.ENDPOINT], True)


@pytest.mark.parametrize("role", ["refine.judges=[big]", "refine.fuser=big", "eval.judges=[big]"])
def test_a_model_that_the_hub_does_not_give_is_named_in_every_role(role: str, workspace: Path) -> None:
    said = _refusal(workspace, *ROLES, role, "refine.models.big.path=nobody/nothing")
    assert "refine.models.big.path=nobody/nothing" in said


def test_the_models_of_every_compared_row_are_looked_at(workspace: Path) -> None:
    config = _looked_at(workspace)
    other = settings.load(
        "smoke",
        [f"data.train={config.data.train}", "refine.enabled=true", "refine.embedder=nobody/nothing"],
    )
    with pytest.raises(RaftError, match=r"refine\.embedder=nobody/nothing"):
        preflight(config, others=[other])


def test_a_home_folder_is_understood_and_nobodys_is_named(
    workspace: Path, tiny_model: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for key, (_, others) in FILES.items():
        if key != "refine.embedder":
            assert "~nobody-here/x" in _refusal(workspace, *others, f"{key}=~nobody-here/x")
    monkeypatch.setenv("HOME", str(tiny_model.parent))
    assert models.resolve(f"~/{tiny_model.name}") == str(tiny_model)


def test_configs_and_run_folders_may_lie_in_the_home_folder(workspace: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(workspace / "me"))
    (workspace / "me").mkdir()
    (workspace / "me" / "base.yaml").write_text("extends: smoke\nrun: {dir: ~/runs/mine}\n")
    (workspace / "mine.yaml").write_text("extends: ~/base.yaml\n")
    for config, overrides in (("mine.yaml", []), ("smoke", ["run.dir=~/runs/mine"])):
        assert settings.load(config, overrides).run.dir == str(workspace / "me" / "runs" / "mine")


def test_a_user_without_a_home_folder_is_told_to_name_one(monkeypatch: pytest.MonkeyPatch) -> None:
    def nobody(uid: int) -> None:
        raise KeyError(uid)

    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", nobody)
    with pytest.raises(RaftError, match=r"^~/x: this user has no home folder; set HOME"):
        home("~/x")
