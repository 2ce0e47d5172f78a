"""Response length, and the table that sums an evaluation up."""

from typing import Any

import pytest

from raft_ray.evaluate.answers import Answer, answer_lengths, truncated_shares
from raft_ray.report.details import summary_table


def test_lengths_in_a_worked_example() -> None:
    answers = [Answer("one two  three", [7] * 5, False), Answer("", [7], False), Answer("a\nb", [7] * 3, True)]
    assert answer_lengths(answers) == {
        "words_mean": pytest.approx(5 / 3),
        "words_median": 2.0,
        "tokens_mean": 3.0,
        "n": 3,
    }
    # What was never answered is no part of the share.
    assert truncated_shares({"general": [*answers, Answer()], "open": []}) == {"general": pytest.approx(1 / 3)}
    # Not one word, as white space has it.
    assert answer_lengths([Answer("水是液体"), Answer("水 is")])["words_mean"] == 2.0
    with pytest.raises(ValueError, match="at least one data point"):
        answer_lengths([])


def _scores(evaluation: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    """By score, what the table has of each method, line by line."""
    labels, *methods = (column.cells for column in summary_table(evaluation).columns)
    return dict(zip(labels, zip(*methods, strict=True), strict=True))


def test_the_table_shows_intervals_and_retention_and_marks_what_is_missing() -> None:
    base = {
        "domain": {"accuracy": 0.125, "n": 80},
        "drift": {"kl": 0.0},
        "ifeval": {"prompt_strict": 0.2, "prompt_loose": 0.25, "low": 0.1, "high": 0.3, "retention": None},
        "length": {"words_mean": 80.0},
        "weight_distance": {"total": 0.0},
    }
    kept = {"low": 0.12, "high": 0.2, "retention": 0.9, "retention_low": 0.701, "retention_high": 1.1}
    tuned = {
        "domain": {"accuracy": 0.5, "n": 80},
        "drift": {"kl": 0.04321},
        "ifeval": {"prompt_strict": 0.18, "prompt_loose": 0.2, **kept},
        "length": {"words_mean": 60.0},
        "weight_distance": {"total": 0.00001234},
    }
    evaluation = {"main": "raft", "methods": {"base": base, "raft": tuned, "sft": dict.fromkeys(base)}}
    found = _scores(evaluation)
    expected = {
        "Domain: accuracy": ("12.5%\n6.9% to 22%", "50.0%\n39% to 61%", "–"),
        "Drift: nats per token": ("0", "0.0432", "–"),
        "IFEval: prompt strict": ("20.0%\n10% to 30%", "18.0%\n12% to 20%\n90% [70% to 110%] of base", "–"),
        "IFEval: prompt loose": ("25.0%", "20.0%", "–"),
        "General answers: words, mean": ("80", "60\n75% of base", "–"),
        "Weights: distance": ("0", "1.2e-05", "–"),
    }
    assert {score: found[score] for score in expected} == expected
    names = [(str(column.header), column.style) for column in summary_table(evaluation).columns]
    assert names == [("", ""), ("Base", ""), ("RAFT", "bold"), ("SFT", "")]


def test_mmlu_has_a_row_for_each_number_of_examples_and_open_questions_have_one_where_a_model_was_asked() -> None:
    base = {"mmlu": {"0-shot": {"accuracy": 0.3, "n": 100}, "5-shot": {"accuracy": 0.4, "n": 100}}}
    tuned = {"mmlu": {"0-shot": {"accuracy": 0.27, "n": 100}, "5-shot": {"accuracy": 0.4, "n": 100}}}
    found = _scores({"main": "sft", "methods": {"base": base, "sft": tuned, "opd": {"mmlu": None}}})
    assert found["MMLU: 0-shot"] == ("30.0%\n22% to 40%", "27.0%\n19% to 36%\n90% of base", "–")
    assert found["MMLU: 5-shot"][1].endswith("100% of base")
    assert "Open questions: score" not in found
    methods = {"base": {"open": {"score": 0.8}}, "raft": {"open": {"score": 0.6}}, "sft": {"open": None}}
    found = _scores({"main": "raft", "methods": methods})
    assert found["Open questions: score"] == ("80.0%", "60.0%\n75% of base", "–")
