"""A command asks for what its own parts of a run need, and for nothing that only the others do."""

from contextlib import AbstractContextManager
from copy import deepcopy
from pathlib import Path
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from actors import run
from actors.runtime.downloads import models_of
from raft_ray import cli
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config, settings
from raft_ray.config.scope import Scope
from raft_ray.data import row_table
from raft_ray.errors import RaftError

COMMANDS = {"refine": Scope.REFINE, "train": Scope.TRAIN, "eval": Scope.EVALUATE, "run": Scope.ALL}
ENDPOINT = "refine.models.big={base_url: http://localhost, model: m, api_key_env: NO_SUCH_KEY}"
ABSENT = "refine.models.big={path: ./absent}"
LACKING = [
    (Scope.REFINE, "NO_SUCH_KEY", [ENDPOINT, "refine.rewriter=big"]),
    (Scope.REFINE, "absent", [ABSENT, "refine.rewriter=big"]),
    (Scope.REFINE, "absent", ["refine.rewrite_prompt=absent.txt"]),
    (Scope.REFINE, "absent", ["refine.embedder=./absent"]),
    (Scope.REFINE, "no room", ["refine.max_new_tokens=9999"]),
    (Scope.TRAIN, "absent", ["distill.rehearsal.rows=1", "distill.rehearsal.prompts=absent.jsonl"]),
    (Scope.TRAIN, "local_cpus", ["run.local_cpus=8", "learner.num_cpus=9"]),
    # Stage 1 spends no time on rows that the training will refuse.
    (Scope.REFINE | Scope.TRAIN, "9999", ["rollout.max_new_tokens=9999"]),
    (Scope.REFINE | Scope.TRAIN, "absent", ["teacher.path=./absent"]),
    (Scope.REFINE | Scope.TRAIN, "absent", ["teacher.template=absent.txt"]),
    (Scope.REFINE | Scope.TRAIN, "absent", ["data.train=absent.jsonl"]),
    (Scope.TRAIN | Scope.EVALUATE, "absent", ["eval.every=2", "eval.general=absent.jsonl"]),
    (Scope.EVALUATE, "NO_SUCH_KEY", [ENDPOINT, "eval.judges=[big]"]),
    (Scope.EVALUATE, "absent", [ABSENT, "eval.judges=[big]"]),
    (Scope.EVALUATE, "absent", ["eval.tasks=[absent.yaml]"]),
    (Scope.EVALUATE, "no room", ["eval.general_max_new_tokens=9999"]),
]
"""The parts that need something which is not there, a piece of the refusal, and the keys that ask for it."""


@pytest.fixture
def started(workspace: Path, monkeypatch: pytest.MonkeyPatch) -> list[Prepared]:
    """Of each command that got through its checks, and ends there."""
    found: list[Prepared] = []

    def running(_: Config, prepared: Prepared, *__: object, **___: object) -> AbstractContextManager[None]:
        found.append(prepared)
        raise RaftError("started")

    monkeypatch.setattr("actors.run.running", running)
    return found


def said(command: str, *keys: str) -> str:
    # No stage 1 comes before `train`.
    rows = ["distill.target=gold"] if command == "train" else []
    small = ["refine.enabled=true", "data.train=domain:chemistry:20", "data.test=domain:chemistry:20"]
    return CliRunner().invoke(cli.app, [command, "smoke", *small, *rows, *keys]).stderr


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize(("needed", "piece", "keys"), LACKING, ids=[keys[-1] for *_, keys in LACKING])
def test_what_is_lacking_refuses_the_commands_that_need_it_and_no_other(
    needed: Scope, piece: str, keys: list[str]
) -> None:
    for command, scope in COMMANDS.items():
        assert (piece if needed & scope else "error: started") in said(command, *keys), command


def test_a_run_that_was_trained_without_an_evaluation_is_asked_its_test_questions(started: list[Prepared]) -> None:
    assert "started" in said("eval", "eval.enabled=false")
    assert len(started[0].test or []) == 40


@pytest.mark.usefixtures("started")
def test_learners_alone_need_no_vllm_that_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft_ray.checks.config_checks.version", lambda _: "0.32.0")
    assert "started" in said("train", "distill.method=sft")
    replay = ["distill.rehearsal.rows=1", "distill.rehearsal.kind=replay"]
    assert "computes on GPUs alone" in said("train", "distill.method=sft", *replay)
    judge = ["refine.models.near.path=random:tiny", "eval.judges=[near]", "rollout.num_gpus=1"]
    assert "refine.models.near.num_gpus=0: the vllm" in said("eval", *judge)


@pytest.mark.parametrize(
    ("scope", "evaluates", "wanted"),
    [
        (Scope.REFINE, True, {"writer"}),
        (Scope.TRAIN, True, {"teacher"}),
        (Scope.EVALUATE, False, {"judge", "other"}),
        (Scope.ALL, True, {"writer", "teacher", "judge", "other"}),
        (Scope.ALL, False, {"writer", "teacher"}),
    ],
)
def test_the_models_of_these_parts_alone_are_downloaded(scope: Scope, evaluates: bool, wanted: set[str]) -> None:
    keys = ["refine.models={writer: {path: acme/writer}, judge: {path: acme/judge}}", "refine.rewriter=writer"]
    keys += ["eval.judges=[judge]", "teacher.path=acme/teacher", "compare.models={theirs: [acme/other]}"]
    config = settings.load("smoke", [*keys, "refine.enabled=true", f"eval.enabled={evaluates}"])
    names = {name for name, _ in models_of(config, scope)}
    assert {name.removeprefix("acme/") for name in names if name.startswith("acme/")} == wanted


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Records each reading of a table."""
    reads = Mock(side_effect=row_table.iterate)
    monkeypatch.setattr(row_table, "iterate", reads)
    return reads


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("command", ["run", "refine", "train"])
def test_a_command_that_chooses_its_settings_reads_each_table_once(command: str, reads: Mock) -> None:
    assert "error: started" in said(command, "run.auto=[learner.warmup_steps]")
    assert sorted(call.kwargs["split"] for call in reads.mock_calls) == ["test", "train"]


def test_a_row_that_the_checks_skip_makes_room_for_the_next_within_the_limit(started: list[Prepared]) -> None:
    Path("rows.csv").write_text(f"question,answer\nOne?,{'long ' * 99}\nTwo?,b\nThree?,c\nFour?,d\n")
    keys = ["data.train=rows.csv", "data.limit=2", "data.max_answer=40", "data.on_bad_row=skip"]

    assert "error: started" in said("train", "run.auto=[learner.warmup_steps]", "data.test=null", *keys)
    assert [row.answer for row in started[0].train] == ["b", "c"]


@pytest.mark.parametrize("entry_point", ["run", "refine", "train"])
def test_an_entry_point_settles_a_copy_of_a_programs_config(entry_point: str, started: list[Prepared]) -> None:
    config = settings.load("smoke", ["distill.target=gold", "eval.entailment_model=./absent"])
    config.run.auto = ["learner.global_batch_size"]
    config.learner.global_batch_size = Config().learner.global_batch_size
    before = deepcopy(config)

    with pytest.raises(RaftError, match="started"):
        getattr(run, entry_point)(config)
    assert config == before
    assert not started[0].config.run.auto
    assert started[0].config.learner.global_batch_size != config.learner.global_batch_size
