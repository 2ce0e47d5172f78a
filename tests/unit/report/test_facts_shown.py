"""How facts kept are judged and shown."""

from pathlib import Path

import pytest
from plain_comparison import compare, evaluation
from report_fixture import edit_evaluation, facts_part, report, write_facts
from rich.console import Console
from scipy.stats import binom

from raft_ray.api import RunResult
from raft_ray.compare.findings import findings
from raft_ray.errors import RaftError
from raft_ray.maths.stats import shortfall_p
from raft_ray.report.advice import advise
from raft_ray.report.details import summary_table
from raft_ray.report.inputs import Run, read_run
from raft_ray.report.verdict import headline_tone, verdict


def models(kind="far", kept=27, n=57):
    """Returns a base, SFT, and a RAFT that learned more than SFT at almost no drift and kept `kept` of `n` facts."""
    blocks = {}
    for name, right, drift in (("base", 20, 0.0), ("sft", 50, 0.5), ("raft", 80, 0.001)):
        facts = {"far": None, "near": None, kind: facts_part(kept if name == "raft" else n, n)}
        blocks[name] = evaluation([i < right for i in range(100)], drift, ifeval=None, facts=facts)
        blocks[name]["domain"] |= {"accuracy": right / 100, "n": 100}
    return blocks


def compared(blocks, **seeds):
    return compare({name: [block] for name, block in blocks.items()} | seeds)


@pytest.mark.parametrize(
    ("kind", "kept", "n", "tone", "words"),
    [
        ("far", 27, 57, "bad", "47% of 57 [35% to 60%], clearly below the aim of 95%"),
        ("near", 0, 18, "bad", "clearly below the aim of 90%"),
        ("far", 270, 300, "bad", "clearly below"),
        ("near", 270, 300, "good", "meets the aim"),
        ("far", 285, 300, "good", "meets the aim"),
        ("far", 54, 57, "even", "94.7% of 57"),
        ("far", 110, 120, "even", "within chance"),
        ("near", 15, 18, "even", "within chance"),
        ("far", 2, 3, "even", "within chance"),
        ("far", 3, 3, "even", "too few questions"),
    ],
)
def test_only_a_shortfall_beyond_chance_is_red_and_advised(kind, kept, n, tone, words):
    blocks = models(kind, kept, n)
    found = verdict("raft", blocks)
    is_lost = tone == "bad"

    assert found.claims[1].tone == tone
    assert words in found.claims[1].text
    assert (found.tone == "bad") == is_lost
    assert ("It lost" in found.headline) == is_lost
    assert bool(advise(Run(Path(), "raft", None, evaluation=blocks))) == is_lost
    lines = findings(compared(blocks))
    assert ("It lost" in lines[0]) == is_lost
    assert words in lines[2]


def test_the_p_of_a_shortfall_is_the_doubled_binomial_tail():
    assert shortfall_p(50 / 57, 57, 0.95) == pytest.approx(2 * binom.cdf(50, 57, 0.95))


def test_a_small_drift_is_not_praised_after_a_loss():
    found = verdict("raft", models())
    assert found.headline.endswith("It lost 53% of the base's far facts.")
    assert {claim.tone for claim in found.claims if "drift" in claim.text.lower()} == {"even"}
    assert "Not measured: near facts kept" in found.claims[-1].text


def test_scattered_seeds_or_a_base_without_facts_hide_no_loss():
    blocks = models()
    assert headline_tone(compared(blocks, raft=[blocks["raft"], models(kept=57)["raft"]])) == "bad"
    del blocks["base"]["facts"]
    assert verdict("raft", blocks).tone == "bad"


@pytest.mark.parametrize("stored", [{}, {"facts": None}, {"facts": {"far": None, "near": None}}])
def test_drift_alone_does_not_show_that_nothing_was_lost(stored):
    blocks = models()
    for block in blocks.values():
        del block["facts"]
        block.update(stored)

    assert "can lose many facts at little drift" in verdict("raft", blocks).claims[-1].text
    assert any("can lose many facts at little drift" in line for line in findings(compared(blocks)))


@pytest.mark.parametrize(("rank", "fix"), [(0, "the preset auto"), (64, "a lower learner.lr")])
def test_the_advice_after_a_loss_never_asks_for_more_training(rank, fix):
    blocks = models()
    blocks["raft"]["domain"] = blocks["base"]["domain"]
    config = {"distill": {"damping": {"rank": rank}, "neighbours": {"rows": 2}}}
    metrics = {"raft": [{"sft_loss": loss} for loss in (3, 2, 1)]}

    (advice,) = advise(Run(Path(), "raft", config, metrics, evaluation=blocks))
    assert fix in advice
    assert advice.endswith("distill.neighbours.rows, or fewer learner.epochs.")


def test_the_report_lists_every_changed_answer_as_text_and_flags_training_rows(run):
    markup = "<script>`x`</script>"
    hostile = dict.fromkeys(("prompt", "fact", "base", "answer"), markup)
    hostile["row"] = {"prompt": markup, "answer": markup}
    edit_evaluation(write_facts(run), lambda methods: methods["raft"]["facts"]["near"]["changed"][0].update(hostile))
    page = report(run)
    text = page.sections["Facts that changed"]

    assert (
        "RAFT changed 30 of 57, and took 15 of the new answers from a training row. What is the capital of state 27? "
        "Fact: Austin Base The capital is Austin."
    ) in text
    assert "RAFT ✗ from a training row Des Moines Training row: What is the capital of Iowa? → Des Moines" in text
    assert "RAFT ✗ changed Dallas" in text
    assert text.count("RAFT ✗") == 30 + 18
    assert text.count(markup) == 6
    assert "script" not in page.tags
    assert 'class="headline bad"' in (run / "report.html").read_text()


def test_the_terminal_table_of_five_models_cuts_nothing_at_80_columns(run):
    console = Console(width=80)
    with console.capture() as terminal:
        console.print(summary_table(RunResult(write_facts(run)).evaluation))

    assert "…" not in terminal.get()
    assert "47.4%" in terminal.get()
    assert terminal.get().count("clear") == 4


def test_damaged_facts_are_refused_by_key(run):
    edit_evaluation(write_facts(run), lambda methods: methods["raft"]["facts"]["far"].update(kept="most"))
    with pytest.raises(RaftError, match=r"methods\.raft\.facts\.far\.kept` must be a number"):
        read_run(run)
