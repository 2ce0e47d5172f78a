"""The grid: each method's point is chosen on one part of the questions and reported on the other."""

import json
from pathlib import Path
from typing import Any

import pytest
from plain_comparison import evaluation

from raft_ray.compare.findings import findings, frontier
from raft_ray.compare.output import points_table, write_comparison
from raft_ray.errors import ConfigError
from raft_ray.evaluate.comparison import summarise_methods
from raft_ray.evaluate.points import ONLY, choose_points, reported, split_questions
from raft_ray.report.inputs import Run

QUESTIONS = 100
VALIDATION, REPORTED = split_questions(QUESTIONS, 0.4, seed=7)


def _block(validation: float, reported: float, drift: float) -> dict[str, Any]:
    """An evaluation with these accuracies on the two parts."""
    right = {*VALIDATION[: round(validation * len(VALIDATION))], *REPORTED[: round(reported * len(REPORTED))]}
    return evaluation([place in right for place in range(QUESTIONS)], drift)


def _grid() -> dict[str, dict[str, list[dict[str, Any]]]]:
    return {
        "base": {ONLY: [_block(0.1, 0.1, 0.0)]},
        # The better on validation is the worse on what is reported: the choice must not look there.
        "sft": {"lr=1": [_block(0.5, 0.8, 0.4)], "lr=2": [_block(0.6, 0.7, 0.6)]},
        "opd": {"lr=1": [_block(0.2, 0.2, 0.02)], "lr=2": [_block(0.3, 0.3, 0.25)]},
        "raft": {"lr=1": [_block(0.6, 0.6, 0.2)], "lr=2": [_block(0.6, 0.9, 0.3)]},
    }


def _compared(grid: dict[str, dict[str, list[dict[str, Any]]]]) -> dict[str, Any]:
    return summarise_methods(reported(grid, REPORTED), choose_points(grid, VALIDATION), validation=len(VALIDATION))


def test_the_split_is_whole_seeded_and_in_order() -> None:
    assert sorted(VALIDATION + REPORTED) == list(range(QUESTIONS))
    assert len(VALIDATION) == 40
    assert sorted(VALIDATION) == VALIDATION
    assert split_questions(QUESTIONS, 0.4, seed=7) == (VALIDATION, REPORTED)
    assert split_questions(QUESTIONS, 0.4, seed=8) != (VALIDATION, REPORTED)


@pytest.mark.parametrize(
    ("questions", "share", "said"),
    [(1, 0.5, "compare.validation="), (3, 0.1, "leaves 0 of 3"), (3, 0.9, "0 to report"), (0, 0.5, "is missing")],
)
def test_a_split_with_an_empty_part_is_refused(questions: int, share: float, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        split_questions(questions, share, 0)


def test_points_are_chosen_on_validation_and_reported_on_the_rest() -> None:
    comparison = _compared(_grid())
    # RAFT's points are equal on validation: the one that drifts less is taken.
    assert comparison["chosen"] == {"sft": "lr=2", "opd": "lr=2", "raft": "lr=1"}
    assert comparison["validation_questions"] == 40
    accuracies = {name: one["scores"]["domain"]["mean"] for name, one in comparison["methods"].items()}
    assert accuracies == pytest.approx({"base": 0.1, "sft": 0.7, "opd": 0.3, "raft": 0.6})


@pytest.mark.parametrize(
    ("chosen", "others", "edge"),
    [
        ("lr=5e-05", ["lr=0.0001", "lr=0.0002"], "lr=5e-05"),
        ("lr=0.0001", ["lr=5e-05", "lr=0.0002"], None),
        ("lr=2,lora.rank=16", ["lr=1,lora.rank=4", "lr=3,lora.rank=8"], "lora.rank=16"),
        ("warmup_steps=0", ["warmup_steps=1", "warmup_steps=2"], None),
        ("alpha=1", ["alpha=0.5", "alpha=0.75"], None),
        ("schedule=linear", ["schedule=cosine", "schedule=constant"], None),
    ],
)
def test_a_choice_at_an_end_of_the_grid_is_named(chosen: str, others: list[str], edge: str | None) -> None:
    points = {point: [_block(0.9 if point == chosen else 0.5, 0.5, 0.4)] for point in (chosen, *others)}
    said = [line.partition(": ")[2] for line in findings(_compared(_grid() | {"sft": points})) if "an end of" in line]
    assert said == ([f"SFT at {edge}."] if edge else [])


def test_a_point_that_lost_a_seed_is_not_chosen() -> None:
    grid = _grid()
    grid["sft"]["lr=1"].append(_block(0.5, 0.8, 0.4))
    assert choose_points(grid, VALIDATION)["sft"] == "lr=1"


def test_more_seeds_of_a_chosen_point_do_not_choose_again() -> None:
    grid = _grid()
    chosen = choose_points(grid, VALIDATION)
    # FAPM's point may need another seed of SFT at a point that SFT was not given.
    grid["sft"]["lr=1"].append(_block(1.0, 1.0, 0.4))
    grid["sft"]["lr=2"].append(_block(0.2, 0.5, 0.6))
    comparison = summarise_methods(reported(grid, REPORTED), chosen)
    assert comparison["chosen"]["sft"] == "lr=2"
    assert comparison["methods"]["sft"]["scores"]["domain"]["mean"] == pytest.approx(0.6)
    points = {(one["method"], one["point"]): one for one in comparison["points"]}
    assert points["sft", "lr=1"]["seeds"] == points["sft", "lr=2"]["seeds"] == 2
    assert points["raft", "lr=1"]["seeds"] == 1
    assert points["sft", "lr=2"]["scores"]["domain"]["mean"] == pytest.approx(0.6)


def test_without_a_grid_there_is_nothing_to_choose() -> None:
    grid = {"base": {ONLY: [_block(0.1, 0.1, 0.0)]}, "sft": {ONLY: [{"domain": None}]}}
    chosen = choose_points(grid, [])
    assert chosen == {"base": ONLY, "sft": ONLY}
    comparison = summarise_methods(grid, chosen)
    assert (comparison["points"], comparison["chosen"], comparison["validation_questions"]) == ([], {}, 0)


def test_all_points_and_their_front() -> None:
    comparison = _compared(_grid())
    json.dumps(comparison)
    points = {(one["method"], one["point"]): one for one in comparison["points"]}
    assert len(points) == 7
    assert points["raft", "lr=2"]["scores"]["domain"]["mean"] == pytest.approx(0.9)
    assert {place for place, one in points.items() if one["front"]} == {
        ("base", ""),
        ("opd", "lr=1"),
        ("raft", "lr=1"),
        ("raft", "lr=2"),
    }
    assert {place for place, one in points.items() if one["chosen"]} == {
        ("base", ""),
        ("sft", "lr=2"),
        ("opd", "lr=2"),
        ("raft", "lr=1"),
    }


def test_what_the_points_say_in_words() -> None:
    comparison = _compared(_grid())
    assert frontier(comparison) == [
        "With at most half the drift of SFT's best point (lr=1: 80%, drift 0.4): RAFT reaches 60%, SFT drifts further "
        "everywhere.",
        "At the drift of OPD's points RAFT is more accurate in 1 of 1; 1 more drifts less than any of RAFT's.",
        "These points are picked on the reported questions, without a test; the base has 10%.",
    ]
    assert any(line.startswith("SFT at lr=2, chosen on 40 other questions: ") for line in findings(comparison))
    tied = _grid() | {"sft": {"lr=2": [_block(0.6, 0.8, 0.6)], "lr=1": [_block(0.5, 0.8, 0.4)]}}
    assert "SFT's best point (lr=1: 80%, drift 0.4)" in frontier(_compared(tied))[0]
    far = _grid()
    far["raft"] = {"lr=1": [_block(0.9, 0.9, 0.3)], "lr=2": [_block(0.6, 0.9, 0.3)]}
    assert frontier(_compared(far))[0].endswith(": RAFT drifts further everywhere, SFT drifts further everywhere.")
    far["sft"] |= {"lr=0.5": [_block(0.4, 0.95, 0.25)], "lr=0.2": [_block(0.4, 0.7, 0.1)]}
    assert frontier(_compared(far))[:2] == [
        "With at most half the drift of SFT's best point (lr=0.5: 95%, drift 0.25): RAFT drifts further everywhere, "
        "SFT reaches 70%.",
        "SFT at lr=0.5 (95%, drift 0.25) is at least as accurate as RAFT's chosen point (90%, drift 0.3), with no more "
        "drift.",
    ]
    far["opd"] = {"lr=1": [_block(0.2, 0.2, 0.02)]}
    assert frontier(_compared(far))[-2] == (
        "Nothing can be said of RAFT at OPD's drifts: it has no point that drifts as little."
    )
    del far["raft"]
    assert frontier(_compared(far)) == []


def test_a_method_without_a_grid_is_named_without_a_point() -> None:
    """As SFT is beside WiSE-FT, of which each share is a point."""
    grid = {name: {ONLY: [_block(0.5, 0.7, drift)]} for name, drift in (("base", 0.0), ("sft", 0.4), ("raft", 0.5))}
    wise = {f"alpha={alpha}": [_block(0.4, alpha, alpha)] for alpha in (0.25, 0.75)}
    assert frontier(_compared(grid | {"wise": wise})) == [
        "With at most half the drift of SFT's best point (70%, drift 0.4): RAFT drifts further everywhere, SFT drifts "
        "further everywhere.",
        "SFT (70%, drift 0.4) is at least as accurate as RAFT's chosen point (70%, drift 0.5), with no more drift.",
        "These points are picked on the reported questions, without a test; the base has 70%.",
    ]


def test_a_point_is_named_also_where_the_others_of_its_row_have_failed() -> None:
    grid = {name: dict([*points.items()][:1]) for name, points in _grid().items()}
    comparison = _compared(grid)
    assert comparison["chosen"] == {name: point for name, (point,) in grid.items() if name != "base"}
    assert any(line.startswith("RAFT at lr=1:") for line in findings(comparison))


def test_files_show_every_point_the_front_and_the_curves(tmp_path: Path) -> None:
    grid = _grid()
    comparison = _compared(grid)
    metrics = [
        {"step": step, "sft_loss": 1.0 / step, "kl_loss": 0.1, "ce_kl_ratio": 5.0 / step} for step in range(1, 4)
    ]
    run = Run(tmp_path, "raft", None, {"raft": metrics, "sft": metrics}, evaluation={"raft": grid["raft"]["lr=1"][0]})
    html = write_comparison(run, comparison, {}, {"model": "tiny"}, {}).read_text()
    for title in ("SFT loss", "CE/KL ratio", "Weight distance by layer", "All points", "How they got there"):
        assert title in html
    assert 'class="front"' in html
    assert "RAFT at lr=2: " in html
    assert "<small>lr=1</small>" in html
    table = points_table(comparison)
    assert len(table.lines) == 7
    assert all(len(line.cells) + 1 == len(table.columns) for line in table.lines)
    assert "## All points" in (tmp_path / "compare.md").read_text()
    assert "\nraft,lr=2,1,domain,0.9," in (tmp_path / "compare.csv").read_text()
    assert "\nraft,lr=1,1,domain,0.6," in (tmp_path / "compare.csv").read_text()
