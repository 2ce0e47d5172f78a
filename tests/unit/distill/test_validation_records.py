"""What the pipeline makes of evaluations: decisions, the best models kept, and what a resumed run must find."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from probe_fakes import done, validation_set

from actors.distill.evaluations import BASE, Validation, check_continues
from raft_ray.config import Config, settings
from raft_ray.config.score_names import TextScore
from raft_ray.errors import RaftError
from raft_ray.evaluate import domain_grader
from raft_ray.models.output_measures import Drift
from raft_ray.runs.trained import Trained, read_trained
from raft_ray.storage.json_files import append_lines

ASKED = validation_set(answers=["yes"])
OF = Trained(40, "rows", {})


def config(*keys: str) -> Config:
    return settings.load("raft", ["data.train=unused.jsonl", "eval.every=10", *keys])


def validation(config: Config, folder: Path) -> Validation:
    records: Any = SimpleNamespace(add_evaluation=lambda line: append_lines(folder / "evaluations.jsonl", [line]))
    made = Validation(config.plan, folder, records, 40)
    made.questions = ASKED
    made.begin()
    return made


def evaluated(made: Validation, step: int, text: str, drift: float) -> None:
    going = made.evaluation_of(step)
    while (part := going.take()) is not None:
        going.run.finished(done(part.work, lambda *_: text))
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
    assert made.decision(0).keeps is None
    for step, text, drift in ((10, "no", 0.1), (20, "no", 0.2), (30, "yes", 0.3)):
        evaluated(made, step, text, drift)
        if step != 20:
            keep_model(made.decision(step).keeps)
            made.prune(step, [20] if step > 20 else [])
    # A run that goes on from the checkpoint of step 20 finds its best, that of step 10.
    assert {path.name for path in (tmp_path / "best").iterdir()} == {"step-10", "step-30"}
    assert made.decision(20).keeps is None
    evaluated(made, 40, "yes", 0.4)
    decision = made.decision(40)
    assert (decision.keeps, decision.stops, decision.weights_of) == (None, False, 30)
    assert validation(config("eval.keep=best"), tmp_path).decision(40) == decision
    made.adopt(Trained(40, "rows", {}, weights_of=decision.weights_of, why=decision.why))
    found = read_trained(tmp_path / "model")
    assert (found.weights_of, found.why) == (
        30,
        "the most accurate: validation accuracy 100.0%, drift 0.3 nats per token; "
        "no better than the original model's 100.0%",
    )
    assert not (tmp_path / "best").exists()


SUMS = validation_set(answers=["42"] * 20, may_keep_original=True)


def answers_sums(made: Validation, step: int, right: range, tokens: int = 1) -> list[int]:
    """Validates a model whose answers take so many `tokens`, and returns the highest limit of each call."""
    solved = {f"{index}?" for index in right}

    def say(question, limit):
        return "42" * (question in solved and tokens <= limit)

    going, limits, left = made.evaluation_of(step), [], [made.unanswered(step)]
    while (part := going.take()) is not None:
        limits += [part.work.longest] * bool(part.work.questions)
        going.run.finished(done(part.work, say, tokens))
        left.append(made.unanswered(step))
    assert left == sorted(set(left), reverse=True), "the learners wait for this number to fall"
    assert left[-1] == 0
    made.base_pairs()
    made.record(Drift(0.1, 0.1, 1.0, 1, 1))
    return limits


def test_cut_validation_answers_get_more_room_and_later_versions_begin_with_it(tmp_path: Path) -> None:
    made = validation(config(), tmp_path)
    made.questions = SUMS

    assert answers_sums(made, 0, range(6), tokens=10) == [4, 16]
    assert answers_sums(made, 10, range(1)) == [16]
    assert answers_sums(made, 20, range(20), tokens=1000) == [16, 64]
    assert [line["accuracy"] for line in made.lines.values()] == [0.3, 0.05, 0]


def test_the_original_weights_become_the_model_if_all_trained_ones_are_clearly_worse(tmp_path: Path) -> None:
    made = validation(config("eval.keep=best"), tmp_path)
    made.questions = SUMS
    answers_sums(made, 0, range(6))
    keep_model(made.decision(0).keeps)
    for step in (10, 20):
        answers_sums(made, step, range(step // 10))
        assert made.decision(step).keeps is None
    check_continues(config("eval.keep=best").eval, tmp_path, SUMS, 20)
    decision = made.decision(20)
    made.adopt(Trained(20, "rows", {}, weights_of=decision.weights_of, why=decision.why))

    found = read_trained(tmp_path / "model")
    assert found.kept_step == 0
    assert found.why.endswith("validation score is 30.0%; the best trained weights reach only 10.0%")
    check_continues(config("eval.keep=best").eval, tmp_path, SUMS, 20)  # The run can be trained on.


@pytest.mark.parametrize(("may_keep_original", "right"), [(True, range(3, 8)), (False, range(0))])
def test_trained_weights_win_if_they_trail_by_chance_or_belong_to_a_baseline(
    tmp_path: Path, may_keep_original: bool, right: range
) -> None:
    made = validation(config("eval.keep=best"), tmp_path)
    made.questions = replace(SUMS, may_keep_original=may_keep_original)
    answers_sums(made, 0, range(6))
    answers_sums(made, 10, right)

    assert made.decision(10).weights_of == 10


@pytest.mark.parametrize(("first_score", "chosen"), [(TextScore.set_f1, 20), (None, 10)])
def test_a_text_score_chooses_the_weights_if_the_run_began_with_it(
    tmp_path: Path, first_score: TextScore | None, chosen: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = validation(config("eval.keep=best"), tmp_path)
    for step, text in ((0, "oak"), (10, "tin"), (20, "tin, zinc")):
        monkeypatch.setattr(
            domain_grader, "text_score_for", lambda *_, score=TextScore.set_f1 if step else first_score: score
        )
        made.questions = validation_set(answers=["tin, zinc, lead"])
        evaluated(made, step, text, 0.1)

    assert made.decision(20).weights_of == chosen


def test_a_best_model_goes_with_the_last_checkpoint_that_needs_it_at_whatever_steps_they_are(tmp_path: Path) -> None:
    best = config("eval.keep=best", "eval.max_drift=1e-9")  # which none keeps, so that the least drift is best
    made = validation(best, tmp_path)
    evaluated(made, 0, "no", 0.0)
    for step in (10, 20, 30):
        evaluated(made, step, "no", 1 / step)
        keep_model(made.decision(step).keeps)
    made.prune(30, [13, 27])
    for step in (13, 27, 30):
        check_continues(best.eval, tmp_path, ASKED, step)
    made.prune(30, [27])
    assert {path.name for path in (tmp_path / "best").iterdir()} == {"step-20", "step-30"}


def test_patience_ends_training_and_says_why(tmp_path: Path) -> None:
    made = validation(config("eval.patience=2"), tmp_path)
    for step in (0, 10, 20, 30):
        evaluated(made, step, "yes", step / 100)
    assert [made.decision(step).stops for step in (0, 10, 20, 30)] == [False, False, False, True]
    assert made.decision(30).weights_of == 30
    assert made.decision(30).why == "training stopped: no better evaluation since step 10 (eval.patience=2)"
    assert made.decision(10).weights_of is None
    limited = validation(config("eval.patience=2", "eval.max_drift=0.25"), tmp_path)
    assert "these weights are beyond eval.max_drift=0.25" in limited.decision(30).why


@pytest.mark.parametrize(("drift", "said"), [(0.2, False), (0.3, True)])
def test_last_weights_beyond_the_drift_limit_say_so(tmp_path: Path, drift: float, said: bool) -> None:
    made = validation(config("eval.patience=9", "eval.max_drift=0.25"), tmp_path)
    for step in (0, 10, 20, 30, 40):
        evaluated(made, step, "yes", drift)
    assert made.decision(30).why is None
    assert ("beyond eval.max_drift=0.25" in (made.decision(40).why or "")) == said
    assert made.decision(40).weights_of == (40 if said else None)


def test_a_resumed_run_must_find_the_originals_answers_the_same_questions_and_its_best_model(tmp_path: Path) -> None:
    best = config("eval.keep=best")
    with pytest.raises(RaftError, match=r"evaluations\.jsonl or evaluations_base\.json lacks what the original model"):
        check_continues(best.eval, tmp_path, ASKED, 20)
    made = validation(best, tmp_path)
    evaluated(made, 0, "no", 0.0)
    evaluated(made, 10, "no", 0.1)
    assert made.base_pairs() == [([1, 2], [7])]
    check_continues(config().eval, tmp_path, ASKED, 20)
    check_continues(best.eval, tmp_path, ASKED, 10)  # The checkpoint has these weights.
    with pytest.raises(RaftError, match=r"best/step-10: the best model so far is not there"):
        check_continues(best.eval, tmp_path, ASKED, 20)
    keep_model(made.decision(10).keeps)
    check_continues(best.eval, tmp_path, ASKED, 20)
    other = validation_set()
    with pytest.raises(RaftError, match=r"evaluations_base\.json: the questions asked while it trains are others"):
        check_continues(best.eval, tmp_path, other, 20)
    # Without a checkpoint it begins anew.
    check_continues(best.eval, tmp_path, other, 0)
    assert not any((tmp_path / name).exists() for name in ("evaluations.jsonl", BASE, "best"))
    assert made.base_pairs() is None


def test_the_best_model_is_neither_written_again_after_a_restart_nor_deleted_without_records(tmp_path: Path) -> None:
    best = config("eval.keep=best")
    made = validation(best, tmp_path)
    for step in (0, 10):
        evaluated(made, step, "no", step / 100)
    keep_model(validation(best, tmp_path).decision(10).keeps)
    assert validation(best, tmp_path).decision(10).keeps is None
    (tmp_path / "evaluations.jsonl").unlink()
    made.prune(10, [])
    assert (tmp_path / "best" / "step-10").exists()


def adopts_within(changes: int, run: Path) -> bool:
    """Whether the model of step 10 becomes the run's, in a process that dies after so many changes of folders."""
    done = count()

    def mortal(change: Callable[..., None]) -> Callable[..., None]:
        def changed(*arguments: Any, **options: Any) -> None:
            if next(done) >= changes:
                raise SystemExit
            change(*arguments, **options)

        return changed

    made = validation(config("eval.keep=best"), run)
    with pytest.MonkeyPatch.context() as patch, suppress(SystemExit):
        for name in ("rename", "replace", "unlink", "rmdir"):
            patch.setattr(os, name, mortal(getattr(os, name)))
        made.adopt(Trained(40, "rows", {}, weights_of=10))
        return True
    return False


def test_a_death_at_any_point_of_replacing_a_model_leaves_no_half_or_mixed_one_and_loses_none(tmp_path: Path) -> None:
    def contents(run: Path) -> list[str]:
        return [path.read_text() for name in ("model", "adapter") for path in (run / name).glob("weights-*")]

    for changes in count():
        run = tmp_path / str(changes)
        for name in ("model", "adapter", "best/step-10", "best/step-10_adapter"):
            keep_model(str(run / name))
            for part in "12":
                (run / name / f"weights-{part}").write_text("new" if "best" in name else "old")
        survived = adopts_within(changes, run)
        if (run / "model").exists():
            assert read_trained(run / "model")
            assert contents(run) in (["old"] * 4, ["new"] * 4)
        assert adopts_within(1000, run)
        assert contents(run) == ["new"] * 4
        assert read_trained(run / "adapter") == read_trained(run / "model")
        assert {path.name for path in run.iterdir()} == {"model", "adapter"}
        if survived:
            break
    assert changes > 10


@pytest.mark.parametrize(("limit", "stops"), [("null", False), (0.5, False), (0.25, True)])
def test_patience_waits_for_a_first_right_answer_within_the_drift_limit(
    tmp_path: Path, limit: Any, stops: bool
) -> None:
    made = validation(config("eval.patience=2", f"eval.max_drift={limit}"), tmp_path)
    for step in (0, 10, 20, 30):
        evaluated(made, step, "no", step / 100)
    assert made.decision(30).stops == stops
    made.lines[0]["accuracy"] = 0.6  # A model that has lost what it knew is not waited for.
    assert made.decision(30).stops
