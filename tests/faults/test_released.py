"""Runs that each release wrote on the tiny model go on with today's code, and nothing finished is done again."""

import csv
import json
import shutil

import pytest
from released import FIRST, RELEASES, contents, recorded_cases, unpack, unpack_case
from released.record import KEYS
from run_files import lines

from actors.compare import compare
from actors.run import run
from raft_ray.cli.app import ready
from raft_ray.cli.evaluate import evaluate
from raft_ray.config import settings

pytestmark = pytest.mark.usefixtures("ray_cluster")


@pytest.mark.parametrize("release", RELEASES)
def test_an_interrupted_run_goes_on_at_its_checkpoint(release, tmp_path):
    folder, whole = (unpack(release, name, tmp_path) for name in ("interrupted", "finished"))
    before, summary = lines(folder / "metrics.jsonl"), (folder / "refined" / "_summary.json").read_text()
    run(ready("run", str(folder), ["eval.enabled=false"], True, None))
    after, wanted = lines(folder / "metrics.jsonl"), lines(whole / "metrics.jsonl")

    assert after[:2] == before[:2]
    assert [line["step"] for line in after] == [0, 1, 2, 3]
    # The first new step begins with the weights that the release itself went on with.
    assert after[2]["sft_loss"] == pytest.approx(wanted[2]["sft_loss"], rel=1e-2)
    assert (folder / "refined" / "_summary.json").read_text() == summary
    assert (folder / "model" / "model.safetensors").exists()


def test_a_run_with_a_drift_budget_goes_on_with_the_nearest_setting_and_records_it(tmp_path, monkeypatch):
    monkeypatch.chdir(case := unpack_case("69169aa7", "budget", tmp_path))
    before = lines(case / "run" / "metrics.jsonl")
    run(ready("run", "run", [], True, None))
    after, wanted = lines(case / "run" / "metrics.jsonl"), lines(case / "metrics.jsonl")
    (event,) = (line for line in lines(case / "run" / "events.jsonl") if "budget" in line["text"])

    assert after[:2] == before[:2]
    assert len(after) == len(wanted)
    assert after[2]["sft_loss"] == pytest.approx(wanted[2]["sft_loss"], rel=1e-3)
    assert event["what"] == "changed"
    assert "distill.rehearsal.max_drift=0.0001" in event["text"]
    assert settings.load("run").distill.rehearsal.max_drift == 1e-4


@pytest.mark.parametrize(("release", "name"), [case for case in recorded_cases() if case[1] != "budget"])
def test_an_interrupted_run_of_another_kind_goes_on_and_stores_its_rows(release, name, tmp_path, monkeypatch):
    monkeypatch.chdir(case := unpack_case(release, name, tmp_path))
    shutil.rmtree("raft-ray-rows", ignore_errors=True)
    before = lines(case / "run" / "metrics.jsonl")
    # The earlier run of `added` lies elsewhere than when its checkpoint was written.
    run(ready("run", "run", ["eval.enabled=false", f"run.allow_changes={name == 'added'}"], True, None))
    after, wanted = lines(case / "run" / "metrics.jsonl"), lines(case / "metrics.jsonl")

    assert after[:2] == before[:2]
    for line, released in zip(after, wanted, strict=True):
        assert line.keys() == released.keys()
        assert (line["loss"], line["sft_loss"]) == pytest.approx((released["loss"], released["sft_loss"]), rel=1e-3)
    assert (case / "run" / "rows" / "train.parquet").exists()


@pytest.mark.parametrize("release", RELEASES)
def test_a_finished_run_is_taken_as_it_is_also_by_its_first_command(release, tmp_path):
    folder = unpack(release, "finished", tmp_path)
    kept = contents(folder, "*.jsonl") | contents(folder, "model/*")
    seconds = json.loads((folder / "eval.json").read_text())["seconds"]
    run(ready("run", "smoke", KEYS, True, str(folder)))

    assert kept.items() <= contents(folder).items()
    assert json.loads((folder / "eval.json").read_text())["seconds"] == seconds
    assert not [path for role in ("learner", "refine", "evaluate") for path in folder.glob(f"logs/{role}*")]


def test_smoke_ends_by_saying_that_the_installation_works(tmp_path, capsys):
    run(ready("run", "smoke", KEYS, True, str(unpack([*RELEASES][-1], "finished", tmp_path))))

    printed = capsys.readouterr().out
    assert printed.splitlines()[-1].startswith("The installation works.")
    assert "Verdict" not in printed


@pytest.mark.parametrize("release", RELEASES)
def test_a_finished_comparison_keeps_its_models_scores_and_columns(release, tmp_path):
    folder = unpack(release, "compared", tmp_path)

    def state():
        rows = list(csv.DictReader((folder / "compare.csv").read_text().splitlines()))
        written = sorted(path.stat().st_mtime for path in folder.glob("methods/**/model.safetensors"))
        # Python's `sum` rounds otherwise than it did in the release's Python 3.11.
        means = {(row["method"], row["measure"]): row["mean"] and round(float(row["mean"]), 9) for row in rows}
        return set(rows[0]), means, written

    old_columns, old_means, old_models = state()
    compare(ready("compare", str(folder), [], True, None))
    columns, means, models = state()

    assert old_columns - {"difference", "p"} <= columns  # These two repeated the columns of the test against SFT.
    assert old_means.items() <= means.items()
    assert models == old_models
    assert not list(folder.glob("logs/evaluate*"))


def test_a_run_of_the_first_release_is_evaluated_without_a_change(tmp_path):
    folder = unpack(FIRST, "finished", tmp_path)
    before = contents(folder)
    evaluate(str(folder), ["eval.ifeval_rows=0"])

    assert json.loads((tmp_path / "finished-eval" / "eval.json").read_text())["methods"]["model"]["drift"]["kl"] > 0
    assert contents(folder) == before
