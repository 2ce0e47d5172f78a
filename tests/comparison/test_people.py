"""`make results`, on the tiny model."""

import json
import sys
from importlib import import_module
from pathlib import Path

import pytest

from raft_ray.config import settings

ROOT = Path(__file__).parents[2]


@pytest.fixture
def people(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    return import_module("people")


def test_a_finished_run_is_in_the_table_and_is_not_repeated(people, ray_cluster, workspace, monkeypatch, capsys):
    rows = [{"question": f"What is {n} + 1?", "answer": f"{n + 1}"} for n in range(8)]
    table = people.Table(rows, rows[:4], is_run_test=True)
    monkeypatch.setitem(people.TABLES, "labels", lambda *_: table)
    keys = "model.path=random:tiny learner.max_steps=2 eval.ifeval_rows=0 eval.facts_rows=4 eval.general_rows=2"
    keys += " eval.general_max_new_tokens=4 distill.rehearsal.rows=0 distill.rewordings=0 run.baselines=[sft]"
    keys += " distill.target=gold --only Granite/labels --out out.json"  # Stage 1 would solve these sums.
    monkeypatch.setattr(sys, "argv", ["people", "data", *keys.split()])

    people.main()
    monkeypatch.setattr(people, "train", None)
    people.main()

    measured = json.loads((workspace / "out.json").read_text())
    assert {name: (entry["steps"], entry["answerable"]) for name, entry in measured.items()} == {
        "Granite/labels": (2, 4),
        "Granite/labels/sft": (2, 4),
    }
    default, baseline = capsys.readouterr().out.splitlines()[-2:]
    assert default.startswith("| Granite, labels | the default |")
    assert baseline.startswith("| Granite, labels | SFT |")


def test_the_manual_shows_the_table_of_the_raw_results(people):
    measured = json.loads((ROOT / "benchmarks/results/people.json").read_text())

    assert people.markdown(measured) in (ROOT / "docs/results.md").read_text()


def test_the_rows_of_the_paper_have_the_method_of_its_preset(people):
    measured = settings.load("auto", people.paper_overrides())
    values, preset = settings.flatten(measured), settings.flatten(settings.load("paper", []))

    sections = ("refine.", "teacher.", "distill.")
    differing = {key for key in preset if key.startswith(sections) and values[key] != preset[key]}

    # None of these changes what is trained on rows that fit the context, without rehearsal.
    assert differing == {"refine.gap", "teacher.on_long_reference", "distill.rehearsal.front_load"}
    assert not {"refine.tau", "refine.attempts", "distill.target"} & set(measured.run.auto)
