"""A measure that is defined in one place appears in every output."""

import json
from pathlib import Path
from unittest.mock import patch

import pytest
from page import Page
from plain_comparison import compare
from report_fixture import edit_evaluation, report, write_facts
from rich.console import Console

from raft_ray.api import RunResult
from raft_ray.compare.output import write_comparison
from raft_ray.config import Config, settings
from raft_ray.config.score_names import TextScore
from raft_ray.data import Row
from raft_ray.evaluate import measures
from raft_ray.evaluate.learning_scores import GradedResponse, accuracy_part, recall_part, text_part
from raft_ray.evaluate.measures import Direction, Measure, Notation, tracked_scores, wilson_interval
from raft_ray.report.details import summary_table
from raft_ray.report.inputs import Run
from raft_ray.report.model_card import add_card_scores, write_card
from raft_ray.runs.records import track_evaluation
from raft_ray.runs.trackers import Trackers


def outputs(run: Path) -> dict[str, str]:
    """Returns the text of every output that people read."""
    evaluation = RunResult(run).evaluation
    methods = evaluation["methods"]
    console = Console(width=200)
    with console.capture() as terminal:
        console.print(summary_table(evaluation))
    sections = report(run).sections

    config = settings.load("smoke", [])
    (run / "model").mkdir()
    write_card(config, run / "model")
    add_card_scores(config, run, methods["base"], methods["raft"])

    comparison = compare({name: [block] for name, block in methods.items()})
    page = write_comparison(Run(run, "raft", None), comparison, {}, {}, {})
    return {
        "terminal": terminal.get(),
        "report": sections["Results"],
        "verdict": sections["Verdict"].partition("Accuracy on the test questions")[0],
        "card": (run / "model/README.md").read_text(),
        "compare.html": Page(page.read_text()).sections["Scores"],
        "compare.md": (run / "compare.md").read_text(),
    }


def tracked(run: Path) -> dict[str, float]:
    """Returns the main model's scores under their names in trackers."""
    with patch.object(Trackers, "evaluated") as evaluated:
        track_evaluation(Config(), run, tracked_scores(RunResult(run).evaluation["methods"]["raft"]), {})
    return {key.removeprefix("eval/"): value for key, value in evaluated.call_args.args[0].items()}


@pytest.mark.parametrize(
    ("options", "written"),
    [
        ({"grades": "correct", "interval": wilson_interval, "relative": True}, "65%"),
        ({"direction": Direction.LOWER, "notation": Notation.NUMBER}, "0.65"),
    ],
)
def test_a_measure_added_in_one_place_is_in_every_output(run, monkeypatch, options, written):
    added = Measure(name="rhymes", path="poems.share", label="rhymes", heading=("Poems", "rhymes"), **options)
    monkeypatch.setattr(measures, "MEASURES", [*measures.MEASURES, added])

    def evaluate(methods):
        for name, block in methods.items():
            right = 65 if name == "raft" else 100
            block["poems"] = {"share": right / 100, "n": 100, "correct": [i < right for i in range(100)]}

    edit_evaluation(run, evaluate)

    for output, text in outputs(run).items():
        assert "rhymes" in text.lower(), output
        assert written in text.replace(".0%", "%"), output
    assert "raft,,1,rhymes,0.65," in (run / "compare.csv").read_text()
    result = json.loads((run / "compare.json").read_text())["methods"]["raft"]
    assert (result | result["scores"])["rhymes"]["mean"] == 0.65
    assert RunResult(run).scores["raft"].measures["rhymes"] == 0.65
    assert tracked(run)["poems/share"] == 0.65


def test_facts_kept_and_mmlu_are_in_every_output(run):
    def add_mmlu(methods):
        for block in methods.values():
            block["mmlu"] = {"5-shot": {"accuracy": 0.5, "n": 2, "correct": [True, False]}}

    edit_evaluation(write_facts(run), add_mmlu)
    texts = outputs(run)

    for output, text in texts.items():
        assert all(word in text.lower() for word in ("facts kept", "far", "near", "mmlu")), output
    assert "| Far facts kept | 57 | 100.0% | 47.4% |" in texts["card"]
    assert "Iowa" not in texts["card"]
    assert "47% [35%, 60%] (clear loss, aim 95%)" in texts["compare.md"]
    scores = RunResult(run).scores["raft"]
    assert (scores.far_facts_kept, scores.near_facts_kept, scores.mmlu) == (27 / 57, 0, {"5-shot": 0.5})
    assert scores in {scores}
    assert tracked(run).keys() == {
        "domain/accuracy",
        "facts/far/kept",
        "facts/near/kept",
        "drift/kl",
        "ifeval/prompt_strict",
        "ifeval/prompt_loose",
        "mmlu/5-shot/accuracy",
        "length/words_mean",
        "weight_distance/total",
    }


def test_a_measure_that_was_not_taken_is_none(whole):
    scores = RunResult(whole).scores["raft"]
    assert (scores.far_facts_kept, scores.near_facts_kept, scores.mmlu) == (None, None, None)
    assert (scores.drift, scores.words) == (0.0613, 94.8)


def test_a_text_score_is_named_everywhere_and_decides_whether_the_model_learned(run):
    def evaluate(methods):
        for name, block in methods.items():
            block["text"] = text_part(TextScore.chrf, [0.2, 0.3] * 15 if name == "raft" else [0.5, 0.7] * 15)
            block["loss"] = {"nats": 1.25, "n": 30}
            block["questions"] = {"source": "held_out", "n": 30}

    edit_evaluation(run, evaluate)
    texts = outputs(run)
    scores = RunResult(run).scores["raft"]

    assert all("chrF" in text for text in texts.values())
    assert "got worse on the domain" in texts["verdict"]
    assert "of the base's chrF" not in texts["verdict"]
    assert "held out of the training" in texts["card"]
    assert (scores.text_metric, scores.text_score, scores.answer_loss) == ("chrf", pytest.approx(0.25), 1.25)


def test_rows_that_were_not_learned_are_listed_but_not_published(run):
    def graded(form, *grades):
        rows = [Row(n, n + 1, [{"role": "user", "content": form.format(n)}], "Oslo", ["Oslo"]) for n in range(3)]
        return [GradedResponse(row, "", right) for row, right in zip(rows, grades, strict=True)]

    def evaluate(methods):
        for block in methods.values():
            block["recall"] = recall_part(graded("Depot {}?", True, False, True), graded("Site {}?", True, True, False))
            block["questions"] = {"source": "reworded", "n": 3, "by_model": 2}

    edit_evaluation(run, evaluate)
    sections = report(run).sections
    card = outputs(run)["card"]
    written, _, reworded = sections["Rows that were not learned"].partition("wrong in a new wording: 1 of 3")

    assert "Depot 1?" in written
    assert "Site 2?" in reworded
    assert "1 of them keep the row's own words" in sections["Verdict"]
    assert "| Accuracy on the training rows as written | 3 | 2 of 3 | 2 of 3 |" in card
    assert "Depot" not in card
    assert RunResult(run).scores["raft"].unlearned == ("Depot 1?",)


def test_the_result_has_the_reports_verdict_and_the_scores_of_search(run, tmp_path):
    def evaluate(methods):
        own = methods["raft"]
        own["domain"] |= accuracy_part([False] * own["domain"]["n"])
        methods["base"]["domain"] |= accuracy_part([True] * own["domain"]["n"])
        own["search"] = accuracy_part([True] * own["domain"]["n"])

    edit_evaluation(run, evaluate)
    result = RunResult(run)

    assert result.verdict.tone == "bad"
    assert result.verdict.headline in report(run).sections["Verdict"]
    assert result.scores["raft"].search_accuracy == 1
    assert RunResult(tmp_path / "absent").verdict is None
