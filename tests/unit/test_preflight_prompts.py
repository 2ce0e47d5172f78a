"""What is found wrong with rows, templates and methods before anything starts, and what training makes of the rest."""

import io
import json
import shutil
from dataclasses import replace
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from architectures.tokenizers import GENERATION, TOKENIZERS
from own_config import on_rows
from rich.console import Console
from transformers import AutoTokenizer, PreTrainedTokenizerFast

from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.cli.app import named_config
from raft_ray.cli.show_prompts import print_prompts
from raft_ray.config import Config, Method, ModelConfig, settings
from raft_ray.config.resume import settle_names
from raft_ray.config.scope import Scope
from raft_ray.distill.encoding import encode
from raft_ray.errors import ConfigError, DataError, ModelError
from raft_ray.runs.folders import check_run_dir

GOOD = {"prompt": "What is iron?", "answer": "A metal."}
REFINED = ("refine.enabled=true", "distill.target=auto")
WITH_SYSTEM = {
    "messages": [
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "What is ice?"},
        {"role": "assistant", "content": "Water."},
    ]
}


@pytest.fixture
def model(tiny_model: Path, tmp_path: Path) -> Path:
    """A model folder whose tokenizer, template and generation config `shaped` changes."""
    folder = tmp_path / "model"
    folder.mkdir()
    for name in ("config.json", "model.safetensors"):
        (folder / name).symlink_to(tiny_model / name)
    return shaped(folder, "plain")


def shaped(folder: Path, name: str) -> Path:
    TOKENIZERS[name]().save_pretrained(folder)
    (folder / "generation_config.json").write_text(json.dumps(GENERATION[name]))
    return folder


def config(tmp_path: Path, rows: list[dict[str, object]], *overrides: str) -> Config:
    return on_rows(tmp_path, rows, f"model.path={tmp_path}/model", *overrides)


def test_a_row_that_the_template_refuses_is_named_or_left_out(model: Path, tmp_path: Path) -> None:
    shaped(model, "gemma2")
    rows: list[dict[str, object]] = [GOOD, WITH_SYSTEM]
    with pytest.raises(DataError, match=r"line 2: .*refuses a chat of system, user \(There is no system role\)"):
        preflight(config(tmp_path, rows))
    left = preflight(config(tmp_path, rows, "data.on_bad_row=skip"))
    assert [row.line for row in left.train] == [1]
    assert [row.line for row in left.train.bad] == [2]


def test_questions_that_cannot_be_asked_are_listed_with_their_file(model: Path, tmp_path: Path) -> None:
    for name, row in {"test": GOOD, "validation": {**GOOD, "prompt": "Another?"}}.items():
        (tmp_path / f"{name}.jsonl").write_text(f'{json.dumps(row)}\n{{"prompt": "no answer"}}\n{{"answer": "A"}}\n')
    asked = (f"data.test={tmp_path}/test.jsonl", f"eval.validation={tmp_path}/validation.jsonl", "eval.every=1")
    given = [*asked, "eval.validation_rows=1", "data.on_bad_row=skip"]
    left = preflight(config(tmp_path, [GOOD], *given))
    assert [row.is_unanswerable for row in left.test or []] == [False, True]
    assert {(row.line, row.file) for row in left.train.bad} == {
        (3, f"{tmp_path}/test.jsonl"),
        (2, f"{tmp_path}/validation.jsonl"),
        (3, f"{tmp_path}/validation.jsonl"),
    }


def test_stage_1_alone_takes_a_model_that_no_rollouts_could_follow(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = json.loads((model / "config.json").read_text())["model_type"]
    monkeypatch.setattr("raft_ray.models.loading.READ_ONCE", (kind,))
    preflight(config(tmp_path, [GOOD]), Scope.REFINE)
    with pytest.raises(ModelError, match="takes up no later weights, which rollouts need"):
        preflight(config(tmp_path, [GOOD]))


def test_a_row_that_the_rewriters_template_refuses_is_named(model: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    for name in ("config.json", "model.safetensors"):
        (other / name).symlink_to(model / name)
    shaped(other, "mistral")
    keys = ("refine.enabled=true", f"refine.models.big.path={other}")
    rows: list[dict[str, object]] = [GOOD, WITH_SYSTEM]
    assert len(preflight(config(tmp_path, rows, *keys)).train) == 2
    with pytest.raises(DataError, match=r"line 2: .*refuses a chat of system, user"):
        preflight(config(tmp_path, rows, *keys, "refine.rewriter=big"))


def test_another_teacher_reads_its_own_template_unless_its_answers_end_otherwise(model: Path, tmp_path: Path) -> None:
    shutil.copytree(model, tmp_path / "other")
    template = "{% for m in messages %}[{{ m.role }}] {{ m.content }}END{% endfor %}"
    template += "{% if add_generation_prompt %}[assistant] {% endif %}"
    (tmp_path / "other" / "chat_template.jinja").write_text(template.replace("END", "<|im_end|>"))
    made = config(tmp_path, [GOOD], "distill.method=opd", "distill.target=gold", f"teacher.path={tmp_path}/other")
    encoded, _ = encode(made, str(model), preflight(made).train)
    decode = models.load_tokenizer(str(model), made.model).decode
    assert decode(encoded[0].teacher_prompt) == "[user] What is iron?<|im_end|>[assistant] "
    assert decode(encoded[0].prompt).startswith("<|im_start|>")
    (tmp_path / "other" / "chat_template.jinja").write_text(template.replace("END", "<|endoftext|>"))
    with pytest.raises(ModelError, match=r"other: its chat template ends an answer with another token .*; leave"):
        preflight(made)


def test_a_refine_models_template_is_refused_under_its_own_key(model: Path, tmp_path: Path) -> None:
    thinks = "{% for m in messages %}{{ m.content }}{% endfor %}{% if add_generation_prompt %}<think>{% endif %}"
    (model / "chat_template.jinja").write_text(thinks)
    keys = ("refine.enabled=true", "model.path=random:tiny", f"refine.models.big.path={model}", "refine.rewriter=big")
    with pytest.raises(ModelError, match=rf"refine.models.big.path={model}: .*set refine.models.big.thinking=true"):
        preflight(config(tmp_path, [GOOD], *keys))
    assert preflight(config(tmp_path, [GOOD], *keys, "refine.models.big.thinking=true")).train


@pytest.mark.parametrize(("method", "fits"), [("sft", True), ("opd", True), ("raft", False)])
def test_a_baseline_whose_teachers_prompt_does_not_fit_is_refused_before_anything_starts(
    model: Path, tmp_path: Path, method: str, fits: bool
) -> None:
    long = {"prompt": "Why?", "answer": "Because. " * 25}
    main = config(tmp_path, [GOOD, long], "distill.method=sdft", "model.context=230")
    other = replace(main, distill=replace(main.distill, method=Method(method)))
    assert len(preflight(main).train) == 2
    if fits:
        preflight(main, others=[other])
    else:
        with pytest.raises(DataError, match="line 2: the teacher's prompt has"):
            preflight(main, others=[other])


def test_many_rows_are_counted_while_they_are_checked(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft_ray.checks.preflight.MANY", 2)
    seen: list[int] = []
    preflight(config(tmp_path, [GOOD] * 5, "distill.method=sft"), checked=seen.append)
    assert seen == [2, 4]


def test_a_method_without_rollouts_needs_no_room_for_them(model: Path, tmp_path: Path) -> None:
    keys = ("model.context=128", "rollout.max_new_tokens=128")
    assert preflight(config(tmp_path, [GOOD], "distill.method=sft", *keys)).train


def test_a_fused_answer_that_does_not_fit_follows_on_bad_row(model: Path, tmp_path: Path) -> None:
    made = config(tmp_path, [GOOD, GOOD], "refine.enabled=true", "distill.target=fused", "distill.method=sft")
    first, second = preflight(made).train
    rows = [replace(first, fused="Iron is a metal."), replace(second, fused="long " * 600)]
    with pytest.raises(DataError, match=r"line 2: .*do not fit.*data.on_bad_row=skip"):
        encode(made, str(model), rows)
    made = config(
        tmp_path,
        [GOOD, GOOD],
        "refine.enabled=true",
        "distill.target=fused",
        "distill.method=sft",
        "data.on_bad_row=skip",
    )
    encoded, unfit = encode(made, str(model), rows)
    chat = models.load_chat(str(model), made.model)
    assert [chat.text(encoded[row].answer) for row in (0, 1)] == ["Iron is a metal.", "A metal."]
    ((line, reason),) = [(row.line, row.reason) for row in unfit]
    assert line == 2
    assert reason.startswith("fused answer: ")
    assert reason.endswith("trained on its gold answer")


def test_a_fused_answer_that_cannot_be_encoded_is_named_with_its_row(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = config(tmp_path, [GOOD], "refine.enabled=true", "distill.target=fused", "distill.method=sft")
    rows = [replace(preflight(made).train[0], fused="<|im_end|> ends a turn.")]
    monkeypatch.setattr(PreTrainedTokenizerFast, "is_fast", False)
    with pytest.raises(DataError, match=r"train.jsonl: line 1: the text names the marker <\|im_end\|>"):
        encode(made, str(model), rows)


def test_a_gold_answer_that_does_not_fit_is_refused_whatever_on_bad_row_says(model: Path, tmp_path: Path) -> None:
    made = config(tmp_path, [GOOD], "distill.method=sft", "data.on_bad_row=skip")
    rows = [replace(preflight(made).train[0], answer="long " * 600)]
    with pytest.raises(DataError, match=r"line 1: .*do not fit"):
        encode(made, str(model), rows)


@pytest.mark.parametrize("thinking", [False, True])
def test_the_exported_tokenizer_thinks_by_default_as_the_run_did(model: Path, tmp_path: Path, thinking: bool) -> None:
    shaped(model, "qwen3")
    chat = [{"role": "user", "content": "Hi"}]
    given = ModelConfig(path=str(model), thinking=thinking)
    models.load_tokenizer(str(model), given).save_pretrained(tmp_path / "exported")
    exported = AutoTokenizer.from_pretrained(tmp_path / "exported")
    text = exported.apply_chat_template(chat, tokenize=False, add_generation_prompt=True)
    assert text.endswith("assistant\n" if thinking else "assistant\n<think>\n\n</think>\n\n")
    assert models.load_chat(str(model), given).prompt(chat) == exported.encode(text, add_special_tokens=False)


def test_show_prompts_shows_what_the_rewriter_reads_and_where_generation_stops(model: Path, tmp_path: Path) -> None:
    shaped(model, "qwen3")
    console = Console(file=io.StringIO(), width=200)
    print_prompts(config(tmp_path, [GOOD], *REFINED), 0, console)
    text = console.file.getvalue()  # type: ignore[attr-defined]
    rewriter = text[text.index("rewriter (self) reads") :]
    assert "What is iron?" in rewriter
    assert "A metal." in rewriter
    assert rewriter.rstrip().endswith("</think>")
    assert "Generation stops on <|endoftext|> (0), <|im_end|> (2). Thinking: off." in text


def test_show_prompts_prints_a_row_as_it_is_and_no_part_that_will_not_run(model: Path, tmp_path: Path) -> None:
    row = {"prompt": r"Solve \[ x = 1:100:5 \] [red]", "answer": "a:b:c\\"}
    for method, parts in (("raft", 1), ("sft", 0)):
        console = Console(file=io.StringIO(), width=200)
        keys = [*REFINED, f"distill.method={method}", "run.baselines=[]"]
        print_prompts(config(tmp_path, [row], *keys), 0, console)
        text = console.file.getvalue()  # type: ignore[attr-defined]
        assert text.count(row["prompt"]) == 1 + 2 * parts
        assert f"{row['answer']}<|im_end|>" in text
        assert text.count("rewriter (self)") == text.count("the student samples") == parts


def test_show_prompts_shows_the_chat_that_an_endpoint_is_sent(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    console = Console(file=io.StringIO(), width=200)
    far = ("refine.models.far.base_url=http://localhost:1/v1", "refine.models.far.model=m", "refine.rewriter=far")
    print_prompts(config(tmp_path, [GOOD], *REFINED, *far), 0, console)
    text = console.file.getvalue()  # type: ignore[attr-defined]
    assert "user: " in text[text.index("rewriter (far, by its own chat template)") :]


def test_the_day_is_fixed_when_a_config_is_read_and_kept_by_a_resumed_run(tmp_path: Path) -> None:
    def settled(config: str, overrides: list[str], **options: Any) -> Config:
        made = named_config(config, overrides, **options)
        settle_names(made, overrides)
        return made

    keys = ["data.train=train.jsonl", "data.test=null", "model.path=acme/tiny"]
    run = str(tmp_path / "run")
    first = named_config("raft", [*keys, "model.date=2026-01-31"], run_dir=run)
    assert first.model.date == "2026-01-31"
    assert named_config("raft", keys, run_dir=run).model.date == date.today().isoformat()
    Path(run).mkdir()
    settings.save(first, Path(run) / "config.yaml")
    as_key = settled("raft", [*keys, "run.resume=true"], run_dir=run)
    for resumed in (settled("raft", keys, resume=True, run_dir=run), settled(run, [], resume=True), as_key):
        assert resumed.model.date == "2026-01-31"
        check_run_dir(resumed)
    another = settled(run, ["model.date=2026-02-01"], resume=True)
    with pytest.raises(ConfigError, match=r"model.date=2026-02-01: .*2026-01-31"):
        check_run_dir(another)
