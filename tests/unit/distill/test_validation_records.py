"""What the pipeline makes of evaluations: verdicts, the best models that it keeps, and what a resumed run must find."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from actors.distill.evaluations import BASE, Validation, check_continues
from raft_ray.config import Config, DomainMetric, settings
from raft_ray.errors import RaftError
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.drift import Drift
from raft_ray.evaluate.validation import Question, ValidationSet
from raft_ray.json_files import append_lines
from raft_ray.runs.trained import Trained, read_trained

ASKED = ValidationSet(
    [Question("general", [1, 2], 4), Question("domain", [3], 4, answers=["yes"])], DomainMetric.contains, 10
)
OF = Trained(40, "rows", {})


def config(*keys: str) -> Config:
    return settings.load("raft", ["data.train=unused.jsonl", "eval.every=10", *keys])


def validation(config: Config, folder: Path) -> Validation:
    records: Any = SimpleNamespace(add_evaluation=lambda line: append_lines(folder / "evaluations.jsonl", [line]))
    made = Validation(config, folder, records, 40)
    made.questions = ASKED
    made.begin()
    return made


def evaluated(made: Validation, step: int, text: str, drift: float) -> None:
    going = made.evaluation_of(step)
    while (part := going.take()) is not None:
        going.answered(part, [Answer(text, [7], False, one.correct(text)) for one in part.questions.values()])
    if step == 0:
        made.base_pairs()
    made.record(Drift(drift, drift, 1.0, 1, 1))


def keep_model(folder: str) -> None:
    Path(folder).mkdir(parents=True)
    OF.write(Path(folder))


def test_the_best_model_stays_for_every_checkpoint_that_may_be_gone_on_from_and_becomes_the_runs(
    tmp_path: Path,
) -> None:
    made = validation(config("eval.keep=best"), tmp_path)
    assert made.evaluation_of(5) is None
    evaluated(made, 0, "yes", 0.0)
    assert made.verdict(0).keeps is None
    for step, text, drift in ((10, "no", 0.1), (20, "no", 0.2), (30, "yes", 0.3)):
        evaluated(made, step, text, drift)
        if step != 20:
            keep_model(made.verdict(step).keeps)
            made.prune(step, [20] if step > 20 else [])
    # A run that goes on from the checkpoint of step 20 finds its best, that of step 10.
    assert {path.name for path in (tmp_path / "best").iterdir()} == {"step-10", "step-30"}
    assert made.verdict(20).keeps is None
    evaluated(made, 40, "yes", 0.4)
    verdict = made.verdict(40)
    assert (verdict.keeps, verdict.stops, verdict.weights_of) == (None, False, 30)
    assert validation(config("eval.keep=best"), tmp_path).verdict(40) == verdict
    made.adopt(Trained(40, "rows", {}, weights_of=verdict.weights_of, why=verdict.why))
    found = read_trained(tmp_path / "model")
    assert (found.weights_of, found.why) == (
        30,
        "the most accurate: validation accuracy 100.0%, drift 0.3 nats per token",
    )
    assert not (tmp_path / "best").exists()


def test_a_best_model_goes_with_the_last_checkpoint_that_needs_it_at_whatever_steps_they_are(tmp_path: Path) -> None:
    best = config("eval.keep=best", "eval.max_drift=1e-9")  # which none keeps, so that the least drift is best
    made = validation(best, tmp_path)
    evaluated(made, 0, "no", 0.0)
    for step in (10, 20, 30):
        evaluated(made, step, "no", 1 / step)
        keep_model(made.verdict(step).keeps)
    made.prune(30, [13, 27])
    for step in (13, 27, 30):
        check_continues(best, tmp_path, ASKED, step)
    made.prune(30, [27])
    assert {path.name for path in (tmp_path / "best").iterdir()} == {"step-20", "step-30"}


def test_patience_ends_training_and_says_why(tmp_path: Path) -> None:
    made = validation(config("eval.patience=2"), tmp_path)
    for step in (0, 10, 20, 30):
        evaluated(made, step, "yes", step / 100)
    assert [made.verdict(step).stops for step in (0, 10, 20, 30)] == [False, False, False, True]
    assert made.verdict(30).weights_of == 30
    assert made.verdict(30).why == "training stopped: no better evaluation since step 10 (eval.patience=2)"
    assert made.verdict(10).weights_of is None
    limited = validation(config("eval.patience=2", "eval.max_drift=0.25"), tmp_path)
    assert "these weights are beyond eval.max_drift=0.25" in limited.verdict(30).why


@pytest.mark.parametrize(("drift", "said"), [(0.2, False), (0.3, True)])
def test_last_weights_beyond_the_drift_limit_say_so(tmp_path: Path, drift: float, said: bool) -> None:
    made = validation(config("eval.patience=9", "eval.max_drift=0.25"), tmp_path)
    for step in (0, 10, 20, 30, 40):
        evaluated(made, step, "yes", drift)
    assert made.verdict(30).why is None
    assert ("beyond eval.max_drift=0.25" in (made.verdict(40).why or "")) == said
    assert made.verdict(40).weights_of == (40 if said else None)


def test_a_resumed_run_must_find_the_originals_answers_the_same_questions_and_its_best_model(tmp_path: Path) -> None:
    best = config("eval.keep=best")
    with pytest.raises(RaftError, match=r"evaluations\.jsonl or evaluations_base\.json lacks what the original model"):
        check_continues(best, tmp_path, ASKED, 20)
    made = validation(best, tmp_path)
    evaluated(made, 0, "no", 0.0)
    evaluated(made, 10, "no", 0.1)
    assert made.base_pairs() == [([1, 2], [7])]
    check_continues(config(), tmp_path, ASKED, 20)
    with pytest.raises(RaftError, match=r"best/step-10: the best model so far is not there"):
        check_continues(best, tmp_path, ASKED, 20)
    keep_model(made.verdict(10).keeps)
    check_continues(best, tmp_path, ASKED, 20)
    other = ValidationSet(ASKED.questions[:1], DomainMetric.contains, 10)
    with pytest.raises(RaftError, match=r"evaluations_base\.json: the questions asked while it trains are others"):
        check_continues(best, tmp_path, other, 20)
    # Without a checkpoint it begins anew.
    check_continues(best, tmp_path, other, 0)
    assert not any((tmp_path / name).exists() for name in ("evaluations.jsonl", BASE, "best"))
    assert made.base_pairs() is None
