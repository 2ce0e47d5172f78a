"""The comparison's files say the same numbers, and no text from outside becomes markup."""

import csv
import json
from pathlib import Path
from typing import Any

import pytest
from plain_comparison import compare, evaluation

from actors.compare import _first_trainings
from raft_ray.compare.output import write_comparison
from raft_ray.compare.plan import Training
from raft_ray.report.inputs import Run


def _block(right: int, drift: float) -> dict[str, Any]:
    kinds = {"keywords": {"followed": right // 5, "n": 20, "share": right / 100}}
    ifeval = {"correct": [place < 20 for place in range(50)], "kinds": kinds}
    return evaluation([place < right for place in range(100)], drift, ifeval=ifeval, weight_distance=None)


def test_four_files_with_the_same_numbers(tmp_path: Path) -> None:
    raft = [_block(60, 0.1), _block(55, 0.2), _block(50, 0.2)]
    comparison = compare({"base": [_block(10, 0.0)], "sft": [_block(50, 0.5)], "raft": raft})
    failed, facts = {"opd/seed0": "<b>out | of memory</b>"}, {"model": "<i>tiny</i>"}
    page = write_comparison(Run(tmp_path, "raft", None), comparison, failed, facts, {})
    assert page == tmp_path / "compare.html"

    content = json.loads((tmp_path / "compare.json").read_text())
    assert content["methods"]["raft"]["scores"]["domain"]["mean"] == 0.55
    assert content["failed"] == {"opd/seed0": "<b>out | of memory</b>"}
    assert content["verdict"][0].startswith("RAFT learned the domain")

    rows = list(csv.DictReader((tmp_path / "compare.csv").open()))
    found = {(row["method"], row["measure"]): row for row in rows}
    assert float(found["raft", "domain"]["mean"]) == 0.55
    assert float(found["raft", "domain"]["retention"]) == 5.5
    low, high = (float(found["raft", "domain"][f"retention_{end}"]) for end in ("low", "high"))
    assert low < 5.5 < high
    assert found["base", "drift"]["low"] == ""
    assert float(found["raft", "domain"]["difference_to_base"]) == pytest.approx(0.45)
    tests = content["methods"]["raft"]["scores"]["domain"]
    assert float(found["raft", "domain"]["p_to_base"]) == tests["on_base"]["p"]
    assert float(found["raft", "domain"]["p_to_sft"]) == tests["against"]["p"]
    assert found["sft", "domain"]["p_to_sft"] == found["base", "domain"]["p_to_base"] == ""
    assert ("raft", "weight_distance") not in found

    text = (tmp_path / "compare.md").read_text()
    assert "| RAFT | 3 | 55% [" in text
    assert "(+45 points)" in text
    assert "(100% of base)" in text
    assert r"out \| of memory" in text
    # Of three seeds together.
    kinds = {"keywords": {"followed": 33, "n": 60, "share": 33 / 60}}
    assert content["methods"]["raft"]["ifeval_kinds"] == kinds
    assert "| Kind | Base | SFT | RAFT |" in text
    assert "| Keywords | 10% (2 of 20) | 50% (10 of 20, +40 points) | 55% (33 of 60, +45 points) |" in text

    html = page.read_text()
    assert "<td>3</td>" in html
    assert "<h2>What was lost, by kind of instruction</h2>" in html
    assert "<td>55%<small>33 of 60, +45 points</small></td>" in html
    assert "&lt;i&gt;tiny&lt;/i&gt;" in html
    assert "<b>out" not in html
    assert html.count("<svg") == 3
    assert "http" not in html.replace("http://www.w3.org/2000/svg", "")


def test_open_questions_are_one_more_score_with_retention_and_a_paired_test(tmp_path: Path) -> None:
    open_scores = {"base": [0.8] * 20, "sft": [0.2] * 20, "raft": [0.6] * 20}
    methods = {
        name: [{**_block(10, 0.1), "open": {"score": scores[0], "scores": scores}}]
        for name, scores in open_scores.items()
    }
    comparison = compare(methods)
    score = comparison["methods"]["raft"]["scores"]["open"]
    assert (round(score["mean"], 9), round(score["retention"], 9)) == (0.6, 0.75)
    assert round(score["against"]["difference"]["mean"], 9) == 0.4
    assert score["against"]["p"] < 0.001
    page = write_comparison(Run(tmp_path, "raft", None), comparison, {}, {}, {})
    assert "Open questions (judged)" in page.read_text()
    assert "keeps 75% of open questions (judged)" in page.read_text()


def test_five_answers_to_open_questions_are_shown_a_column_a_method(tmp_path: Path) -> None:
    blocks = {}
    for name in ("base", "raft"):
        judges = {"strong": {"score": 0.8, "reason": f"{name} <b>is</b> fine"}, "self": {"score": None, "reason": ""}}
        samples = [
            {
                "score": 0.8,
                "turns": [{"prompt": f"Question {i}?", "reference": None, "answer": f"{name} {i}", "judges": judges}],
            }
            for i in range(6)
        ]
        blocks[name] = _block(10, 0.1) | {"open": {"score": 0.8, "scores": [0.8] * 6}, "open_answers": samples}
    comparison = compare({name: [block] for name, block in blocks.items()})
    html = write_comparison(Run(tmp_path, "raft", None, evaluation=blocks), comparison, {}, {}, {}).read_text()
    shown = html.split("<h2>Answers to open questions</h2>")[1]
    for i in range(5):
        question, answers = shown.index(f"Question {i}?"), [shown.index(f">{name} {i}<") for name in ("base", "raft")]
        assert [question, *answers] == sorted([question, *answers])
    assert "Question 5?" not in shown
    assert shown.count("strong, 80%: base &lt;b&gt;is&lt;/b&gt; fine") == 5
    assert shown.count("self, no grade") == 10

    for block in blocks.values():
        block["open_answers"] = []
    html = write_comparison(Run(tmp_path, "raft", None, evaluation=blocks), comparison, {}, {}, {}).read_text()
    assert "Answers to open questions" not in html


def test_no_cell_of_the_csv_is_a_formula(tmp_path: Path) -> None:
    formulas = ["=1+1", "+1", "-1", "@sum", "\t=1"]
    comparison = compare({"base": [_block(10, 0.0)], **{name: [_block(50, 0.5)] for name in formulas}})
    write_comparison(Run(tmp_path, "raft", None), comparison, {}, {}, {})
    with (tmp_path / "compare.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert {row["method"] for row in rows} == {"base", *(f"'{name}" for name in formulas)}
    assert all(float(row["mean"]) or row["mean"] for row in rows)


def test_what_was_watched_in_the_first_seeds_is_drawn(tmp_path: Path) -> None:
    trainings, blocks = [Training(tmp_path, "raft", "", seed) for seed in (3, 4)], [_block(60, 0.1)] * 2
    for one in trainings:
        one.folder.mkdir(parents=True)
        lines = [{"step": step, "drift": step / 10, "accuracy": one.seed / 10} for step in range(3)]
        for name in ("metrics.jsonl", "evaluations.jsonl"):
            (one.folder / name).write_text("".join(json.dumps(line) + "\n" for line in lines))
    run = _first_trainings("raft", trainings, {"raft": {"": blocks}}, {"raft": ""}, tmp_path)
    assert run.evaluations["raft"][0]["accuracy"] == 0.3
    html = write_comparison(run, compare({"raft": blocks}), {}, {}, {}).read_text()
    assert "Validation accuracy" in html
    assert "KL on the answers to rehearsal prompts at temperature 1" in html
