"""A command asks for what its own parts of a run need, and for nothing that only the others do."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from actors import run
from actors.migration import migrate
from actors.runtime.downloads import models_of
from raft_ray import cli
from raft_ray.auto import choose_settings
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config, settings
from raft_ray.config.scope import Scope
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
    (Scope.EVALUATE, "absent", ["eval.mmlu=./absent"]),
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
def steps(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Records the calls of `migrate` and `choose_settings`, which still do their work."""
    steps = Mock()
    steps.migrate.side_effect = migrate
    steps.choose.side_effect = choose_settings
    for module in ("actors.run", "raft_ray.api.command_configs"):
        monkeypatch.setattr(f"{module}.migrate", steps.migrate)
        monkeypatch.setattr(f"{module}.choose_settings", steps.choose)
    monkeypatch.setattr("raft_ray.api.evaluated_models.migrate", steps.migrate)
    return steps


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_settles_its_config_once(command: str, steps: Mock) -> None:
    assert "error: started" in said(command, "run.auto=[learner.warmup_steps]")
    assert [name for name, *_ in steps.mock_calls] == ["migrate", "choose"]


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("entry_point", ["run", "refine", "train"])
def test_an_entry_point_settles_a_programs_config_once(entry_point: str, steps: Mock) -> None:
    config = settings.load("smoke", ["distill.target=gold"])
    config.run.auto = ["learner.lr"]

    with pytest.raises(RaftError, match="started"):
        getattr(run, entry_point)(config)
    assert not config.run.auto
    assert [name for name, *_ in steps.mock_calls] == ["migrate", "choose"]
