"""The comparison of evaluations, and what it says in words."""

import json
from statistics import fmean
from typing import Any

import pytest
from plain_comparison import compare, evaluation

from raft_ray.compare.findings import DRIFT_ALONE, ONE_SEED, findings
from raft_ray.report.verdict import FACTS_UNMEASURED, headline_tone, verdict

QUESTIONS = 200


def _block(right: int, drift: float, ifeval: int = 20) -> dict[str, Any]:
    """An evaluation with `right` questions answered right."""
    return evaluation(
        [place < right for place in range(QUESTIONS)],
        drift,
        ifeval={"correct": [place < ifeval for place in range(100)]},
        mmlu={"5-shot": {"correct": [place < 30 for place in range(60)]}},
    )


def summary(comparison: dict[str, Any]) -> str:
    return findings(comparison)[0]


def _methods(**others: Any) -> dict[str, Any]:
    return {"base": [_block(20, 0.0)], "sft": [_block(100, 0.5, ifeval=15)], **others}


def test_a_comparison_holds_means_retention_tests_and_the_front() -> None:
    result = compare(_methods(raft=[_block(90, 0.1, ifeval=20), _block(110, 0.2, ifeval=18)]))
    json.dumps(result)
    raft = result["methods"]["raft"]
    assert raft["seeds"] == 2
    assert raft["scores"]["domain"]["mean"] == pytest.approx(0.5)
    assert raft["scores"]["domain"]["base"] == pytest.approx(0.1)
    assert raft["scores"]["domain"]["retention"] == pytest.approx(5.0)
    assert raft["scores"]["ifeval"]["retention"] == pytest.approx(0.19 / 0.2)
    assert raft["scores"]["ifeval"]["retention_low"] < 0.19 / 0.2 <= raft["scores"]["ifeval"]["retention_high"]
    mmlu = raft["scores"]["mmlu 5-shot"]
    assert mmlu["retention"] == mmlu["retention_low"] == mmlu["retention_high"] == 1.0
    assert result["methods"]["base"]["scores"]["ifeval"]["retention"] is None
    assert raft["scores"]["domain"]["against"]["difference"]["mean"] == pytest.approx(0.0)
    assert raft["drift"]["mean"] == pytest.approx(0.15)
    assert raft["dominated_by"] == []
    assert result["methods"]["sft"]["dominated_by"] == ["raft"]
    assert result["methods"]["sft"]["scores"]["domain"]["against"] is None
    assert result["front"] == ["raft", "base"]


def test_what_was_not_measured_is_none_and_not_0() -> None:
    bare: dict[str, Any] = {"domain": None, "ifeval": None, "mmlu": None, "length": None, "drift": None}
    result = compare(_methods(raft=[bare]))
    raft = result["methods"]["raft"]
    assert raft["scores"] == {"domain": None, "ifeval": None, "mmlu 5-shot": None}
    assert (raft["drift"], raft["weight_distance"], raft["dominated_by"]) == (None, None, None)
    assert result["front"] == ["sft", "base"]
    assert summary(result) == "RAFT was not measured on the domain."
    assert "RAFT: domain accuracy not measured." in findings(result)


@pytest.mark.parametrize(
    ("part", "label"),
    [("ifeval", "IFEval (prompt-strict)"), ("mmlu", "MMLU 5-shot"), ("open", "open questions (judged)")],
)
def test_a_clear_loss_of_any_general_score_is_in_both_headlines_however_small_the_drift(part: str, label: str) -> None:
    def block(right: int, drift: float, kept: int) -> dict[str, Any]:
        correct = [place < kept for place in range(100)]
        ifeval = {"correct": correct, "prompt_strict": kept / 100}
        parts = {
            "ifeval": ifeval,
            "mmlu": {"5-shot": {"correct": correct}},
            "open": {"scores": list(map(float, correct))},
        }
        found = _block(right, drift) | dict.fromkeys(parts) | {part: parts[part]}
        found["domain"]["accuracy"] = right / QUESTIONS
        return found

    for kept, lost in ((39, ""), (30, f" It lost 25% of the base's {label}.")):
        blocks = {"base": block(20, 0.0, 40), "sft": block(100, 0.5, 10), "raft": block(150, 0.01, kept)}
        said = f"learned the domain: 75% right (base 10%, SFT 50%).{lost}"
        compared = compare({name: [one] for name, one in blocks.items()})
        assert summary(compared) == f"RAFT {said}"
        of_run = verdict("raft", blocks)
        assert of_run.headline == f"RAFT {said}"
        assert part == "ifeval" or [one.tone for one in of_run.claims if label in one.text] == [
            "bad" if lost else "even"
        ]


@pytest.mark.parametrize("unmeasured", [(), ("domain",), ("drift",), ("domain", "drift")])
@pytest.mark.parametrize(("main", "rivals"), [("raft", ["sft"]), ("raft", ["opd"]), ("raft", []), ("sft", ["opd"])])
def test_every_headline_tells_what_was_lost(main: str, rivals: list[str], unmeasured: tuple[str, ...]) -> None:
    harmed = _block(150, 0.1, ifeval=5) | {"length": {"words_mean": 8.0}}
    blocks = {"base": _block(20, 0.0), **{name: _block(100, 0.5) for name in rivals}, main: harmed}
    for block in blocks.values():
        block["domain"]["accuracy"] = fmean(block["domain"]["correct"])
        block["ifeval"]["prompt_strict"] = fmean(block["ifeval"]["correct"])
        block.update(dict.fromkeys(unmeasured))
    lost = ". It lost 75% of the base's IFEval (prompt-strict)."
    assert verdict(main, blocks).headline.endswith(lost)
    assert summary(compare({name: [one] for name, one in blocks.items()}, main)).endswith(lost)


@pytest.mark.parametrize(
    ("seeds", "did", "lost"),
    [
        ([(150, 20)], "learned", False),
        ([(22, 20)], "did not clearly learn", False),
        ([(60, 20), (140, 20)], "did not clearly learn", False),
        ([(150, 10), (150, 2)], "learned", True),
        ([(45, 2), (85, 2)], "did not clearly learn", True),
        ([(0, 20), (12, 20)], "got worse on", False),
    ],
)
def test_too_few_seeds_hide_no_loss_and_prove_no_gain(seeds: list[tuple[int, int]], did: str, lost: bool) -> None:
    compared = compare(_methods(raft=[_block(right, 0.1, ifeval) for right, ifeval in seeds]))

    assert summary(compared).startswith(f"RAFT {did} the domain")
    assert ("It lost" in summary(compared)) == lost
    assert (headline_tone(compared) == "bad") == (lost or did == "got worse on")


def test_a_difference_to_the_base_within_chance_is_called_so() -> None:
    result = compare(_methods(raft=[_block(24, 0.1, ifeval=22)]))
    line = next(line for line in findings(result) if line.startswith("RAFT:"))
    assert "+2.0 points on the base (within chance, p = 0.12), -38.0 points on SFT (p < 0.001)" in line
    assert "keeps 110% [96% to 126%] of IFEval (prompt-strict), within chance, p = 0.5;" in line
    assert "keeps 100% of MMLU 5-shot;" in line


def test_the_lines_of_a_verdict() -> None:
    result = compare(_methods(raft=[_block(150, 0.1, ifeval=19)]))
    lines = findings(result, {"fapm": "no room on the disk"})
    assert len(lines) == 6
    assert lines[1].startswith("SFT: domain accuracy 50% [")
    assert (
        "+40.0 points on the base (p < 0.001); keeps 75% [58% to 97%] of IFEval (prompt-strict), "
        "within chance, p = 0.062; keeps 100% of MMLU 5-shot; " in lines[1]
    )
    assert lines[1].endswith("drift 0.5 nats per token.")
    assert (
        "+65.0 points on the base (p < 0.001), +25.0 points on SFT (p < 0.001); keeps 95% [86% to 105%] of IFEval"
        in lines[2]
    )
    assert lines[2].endswith("drift 0.1 nats per token, 5 times less than SFT.")
    assert lines[3:] == [FACTS_UNMEASURED, ONE_SEED, "FAPM failed: no room on the disk"]
    assert ONE_SEED not in findings(compare(_methods(raft=[_block(150, 0.1)] * 2)))


def test_the_headline_tells_of_trainings_that_it_lacks() -> None:
    failed = dict.fromkeys(("raft/seed1", "opd/seed1", "sft/seed1"), "no memory")
    headline = findings(compare(_methods(raft=[_block(150, 0.1)])), failed)[0]
    assert headline.endswith("SFT 50%). This leaves out what failed: raft/seed1, sft/seed1.")
    assert findings(compare(_methods()), failed)[0] == "RAFT, which this comparison is about, could not be compared."


def test_a_base_that_scored_0_is_said() -> None:
    methods = _methods(raft=[_block(150, 0.1)])
    methods["base"][0]["ifeval"]["correct"] = [False] * 100
    result = compare(methods)
    ifeval = result["methods"]["raft"]["scores"]["ifeval"]
    assert (ifeval["base"], ifeval["retention"]) == (0.0, None)
    line = next(line for line in findings(result) if line.startswith("RAFT:"))
    assert "IFEval (prompt-strict) 20%, of which the base had none" in line


def test_a_comparison_needs_an_evaluated_method() -> None:
    with pytest.raises(ValueError, match="needs methods"):
        compare({"raft": []})


def test_a_comparison_without_raft_is_about_its_own_main_method() -> None:
    result = compare(_methods(opd=[_block(110, 0.1)]), main="opd")
    assert result["main"] == "opd"
    lines = findings(result)
    assert lines[0].startswith("OPD learned the domain")
    assert not any("RAFT" in line for line in lines)


def test_what_the_headline_does_not_rest_on_is_said() -> None:
    lines = findings(compare(_methods(raft=[_block(150, 0.1)], given=[_block(90, 0.2)] * 2)))
    assert (ONE_SEED in lines, DRIFT_ALONE in lines) == (True, False)
    without = _block(150, 0.1) | {"ifeval": None, "mmlu": None}
    assert DRIFT_ALONE in findings(compare({name: [without] for name in ("base", "sft", "raft")}))


def test_beating_a_broken_rival_is_no_good_news() -> None:
    rights = {"base": 20, "sft": 0, "raft": 17}
    domains = {name: {"correct": [i < n for i in range(40)], "accuracy": n / 40, "n": 40} for name, n in rights.items()}
    found = verdict("raft", {name: {"domain": domain} for name, domain in domains.items()})
    assert "did not clearly learn the domain" in found.headline
    assert (found.claims[0].tone, "Below the base" in found.claims[0].text) == ("even", True)
