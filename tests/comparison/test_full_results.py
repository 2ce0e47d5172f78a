"""`make results`, on the tiny model."""

import json
import sys
from importlib import import_module
from pathlib import Path

from benchmarks.result_tables import Splits
from raft_ray.checks import check_values
from raft_ray.config import settings


def test_a_finished_training_is_in_the_table_and_is_not_repeated(ray_cluster, workspace, monkeypatch, capsys):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "benchmarks")
    full_results = import_module("full_results")
    rows = [{"question": f"What is {n} + 1?", "answer": f"{n + 1}"} for n in range(8)]
    monkeypatch.setattr(full_results, "load_tables", lambda _: {"facts": Splits(rows, rows[:4])})
    keys = (
        "model.path=random:tiny learner.max_steps=2 eval.ifeval_rows=2 eval.ifeval_max_new_tokens=4 eval.facts_rows=4"
    )
    keys += " eval.general_rows=2 eval.general_max_new_tokens=4 --only 135M/facts/sft/seed0 --out out"
    monkeypatch.setattr(sys, "argv", ["results", "data", *keys.split()])

    full_results.main()
    full_results.main()

    assert capsys.readouterr().out.count("Training 1 of 1") == 1
    (training,) = json.loads((workspace / "out/results.json").read_text())["trainings"].values()
    assert (training["steps"], len(training["tuned"]["domain"])) == (2, 4)
    base, trained = (workspace / "out/results.md").read_text().splitlines()[2:]
    assert base.startswith("| facts, 135M | base |")
    assert trained.startswith("|  | SFT |")
    assert training["seconds"] > 0
    assert (workspace / "out/results.png").stat().st_size > 5000
    for method in full_results.METHODS.values():
        check_values(settings.load("auto", ["data.train=rows.csv", *method]))


def test_the_manual_shows_the_table_of_the_raw_results(monkeypatch):
    root = Path(__file__).parents[2]
    monkeypatch.syspath_prepend(root / "benchmarks")
    measured = json.loads((root / "benchmarks/results/results.json").read_text())["trainings"]

    assert import_module("full_results").markdown(measured) in (root / "docs/results.md").read_text()
    on_people = json.loads((root / "benchmarks/results/people.json").read_text())
    assert import_module("people").markdown(on_people) in (root / "docs/results.md").read_text()


def test_the_rows_of_the_paper_have_the_method_of_its_preset(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "benchmarks")
    measured = settings.load("auto", import_module("full_results").METHODS["paper"])
    values, preset = settings.flatten(measured), settings.flatten(settings.load("paper", []))

    sections = ("refine.", "teacher.", "distill.")
    differing = {key for key in preset if key.startswith(sections) and values[key] != preset[key]}

    # None of these changes what is trained on rows that fit the context, without rehearsal.
    assert differing == {"refine.gap", "teacher.on_long_reference", "distill.rehearsal.front_load"}
    assert not {"refine.tau", "refine.attempts", "distill.target"} & set(measured.run.auto)
