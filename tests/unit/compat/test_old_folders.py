"""Run folders that each release wrote are read, migrated and protected. The tests of faults resume them."""

import json
import pickle
import shutil
from contextlib import closing
from pathlib import Path

import pytest
import torch
from released import FIRST, RELEASES, contents, unpack, unpack_case
from typer.testing import CliRunner

from actors import migration
from actors.distill.checkpoint import weights_only
from actors.distill.storage import Storage
from actors.evaluate.results import measured_before
from actors.migration.old_readers import OldReader, old_reader
from actors.settle import final_config, settle
from raft_ray.api.evaluated_models import ready_evaluation
from raft_ray.cli import app
from raft_ray.cli.app import ready
from raft_ray.compat.formats import FORMAT, write_format
from raft_ray.config import DataConfig, settings
from raft_ray.config.scope import Scope
from raft_ray.errors import DataError, ResumeError
from raft_ray.generation.cache import CACHE_FILE, CompletionStore
from raft_ray.generation.requests import Completion
from raft_ray.runs.trained import Trained
from raft_ray.storage.open_evaluation import awaited_models


def invoke(*arguments):
    return CliRunner().invoke(app, list(map(str, arguments)))


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("name", ["finished", "interrupted"])
def test_commands_that_read_open_a_run_and_change_nothing(release, name, workspace):
    run = unpack(release, name, workspace)
    before = contents(run)

    assert "global_batch_size: 4" in invoke("show-config", run).stdout
    assert "exported 8 rows" in invoke("export", run, "rows.data").stdout
    assert invoke("report", run).exit_code == 0
    assert ("Instructions followed" in (run / "report.html").read_text()) == (name == "finished")
    assert {name: data for name, data in contents(run).items() if not name.endswith(".html")} == before


@pytest.mark.parametrize(
    "line", ["show-config RUN", "report RUN", "eval RUN", "export RUN o.jsonl", "run RUN --resume"]
)
def test_a_newer_format_is_refused_in_one_line(line, workspace):
    write_format(unpack(FIRST, "finished", workspace), FORMAT + 1)
    (error,) = invoke(*line.replace("RUN", "finished").split()).stderr.splitlines()

    assert f"format {FORMAT + 1}" in error
    assert error.endswith("upgrade raft-ray")


@pytest.mark.parametrize(("command", "name"), [("run", "finished"), ("compare", "compared")])
def test_a_migration_keeps_every_file_and_can_be_repeated_after_a_kill(command, name, workspace):
    run = unpack(FIRST, name, workspace)
    before = contents(run)
    config = ready(command, name, [], True, None)
    once = contents(run)

    assert set(before.values()) <= set(once.values())
    assert (config.learner.dropout, config.learner.checkpoint_minutes, config.model.thinking) == (True, None, False)
    write_format(run, 1)  # Killed before its last step.
    ready(command, name, [], True, None)
    # The gap names the part files by their times.
    assert contents(run) | {"refined/_gap.json": b""} == once | {"refined/_gap.json": b""}
    assert migration.folder_format(run) == FORMAT


def test_a_config_that_a_program_passes_directly_has_its_folder_migrated(workspace):
    run = unpack(FIRST, "interrupted", workspace)
    final_config(settings.load(str(run), [f"run.dir={run}", "run.resume=true"]), Scope.ALL)

    assert migration.folder_format(run) == FORMAT


@pytest.mark.parametrize(("release", "version"), [(FIRST, 1), ("c5828c1c", 1), ("40b1e52d", 2), ("5d9d6efd", 4)])
def test_a_run_keeps_the_reader_of_its_release_after_its_config_is_written_anew(release, version, workspace):
    run = unpack(release, "interrupted", workspace)
    assert old_reader(run).version == version
    settings.save(ready("run", str(run), [], True, None), run / "config.yaml")
    assert old_reader(run).version == version

    settings.save(settings.load(str(run)), workspace / "config.yaml")
    assert old_reader(workspace) is None


def test_a_released_run_on_documents_is_resumed_by_its_first_command_without_its_cache(workspace, monkeypatch):
    monkeypatch.chdir(unpack_case("5d9d6efd", "documents", workspace))
    shutil.rmtree("raft-ray-rows")
    plan = settle(settings.load("run", ["data.train=docs", "data.test=null", "run.resume=true"]), Scope.ALL)

    assert (len(plan.train), len(plan.test)) == (14, 1)
    assert plan.config.data.train == settings.load("run").data.train


def test_a_released_run_is_evaluated_on_the_test_rows_that_it_had(workspace, monkeypatch):
    monkeypatch.chdir(unpack_case("5d9d6efd", "windows", workspace))
    before = contents(Path("run"))
    for keys, answers in (([], ["2 €"]), (["data.test=fragen.csv"], ["2 €", ""])):
        config, _, _, tables = ready_evaluation("run", keys, "random:tiny", None, None, False)
        assert [row.answer for row in settle(config, Scope.EVALUATE, tables).test] == answers
    assert contents(Path("run")) == before


def test_the_grades_of_a_released_runs_judges_join_its_other_texts(workspace):
    run = unpack("5d9d6efd", "finished", workspace)
    with closing(CompletionStore(run / "judge_cache.sqlite")) as grades:
        grades.put({b"key": Completion("7")}, {("judge large", "misses"): 1})
    ready("run", str(run), [], True, None)

    assert not (run / "judge_cache.sqlite").exists()
    with closing(CompletionStore(run / CACHE_FILE)) as texts:
        assert texts.get([b"key"]) == {b"key": Completion("7")}
        assert ("judge large", "misses") not in texts.counts()


def test_a_released_runs_interrupted_evaluation_keeps_its_models(workspace):
    run = unpack("5d9d6efd", "finished", workspace)
    (run / "answers/sft").mkdir(parents=True)
    for name in ("base", "sft/seed0"):
        (run / f"answers/{name}.jsonl").write_text('{"call": "a", "answers": [[[5], false]]}\n')
    ready("run", str(run), [], True, None)

    assert awaited_models(run) == ["base", "sft/seed0"]
    assert not (run / "answers").exists()


def test_rows_that_were_set_aside_stay_so(workspace):
    run = unpack(FIRST, "interrupted", workspace)
    (run / "set_aside.jsonl").write_text('{"row": 1, "step": 0, "cause": "died"}\n')
    ready("run", str(run), [], True, None)

    assert json.loads((run / "quarantined.jsonl").read_text())["row"] == 1


def test_a_checkpoint_of_other_rows_is_not_migrated(workspace):
    run = unpack(FIRST, "interrupted", workspace)
    for state in run.glob("checkpoints/*/state.json"):
        state.write_text(json.dumps(json.loads(state.read_text()) | {"digest": "0" * 16}))

    with pytest.raises(ResumeError, match="other tokens"):
        ready("run", str(run), [], True, None)
    assert migration.folder_format(run) == 1


def test_a_checkpoint_model_or_result_that_is_not_understood_stops_the_run(workspace):
    run = unpack(FIRST, "finished", workspace)
    before = contents(run)

    with pytest.raises(ResumeError, match="would begin at step 0"):
        Storage(str(run), "checkpoints").recover(2, bytes(32))
    with pytest.raises(ResumeError, match="a training would replace it"):
        Trained(4, "", {}).is_finished(run / "model")
    with pytest.raises(ResumeError, match="does not say which model"):
        measured_before(run, {"raft": str(run / "model")})
    assert contents(run) == before


class ReadsAttribute:
    def __init__(self, *arguments):
        self.arguments = arguments

    def __reduce__(self):
        return getattr, self.arguments


def test_an_unsealed_checkpoint_reads_no_attribute_but_the_zero_stage(workspace):
    from deepspeed.runtime.zero.config import ZeroStageEnum

    torch.save(ReadsAttribute(ZeroStageEnum, "gradients"), "stage.pt")
    with weights_only():
        assert torch.load("stage.pt") is ZeroStageEnum.gradients
    torch.save(ReadsAttribute("text", "upper"), "state.pt")
    with weights_only(), pytest.raises(pickle.UnpicklingError, match="may not call getattr"):
        torch.load("state.pt")


def test_an_old_run_says_why_it_needs_its_missing_table(tmp_path):
    reader = OldReader(tmp_path, 2, refuses_thinking=False)

    with pytest.raises(DataError, match=rf"^data\.train=gone\.csv: .*{tmp_path}"):
        reader("gone.csv", DataConfig(), split="train")
