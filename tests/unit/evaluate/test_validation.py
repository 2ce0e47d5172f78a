"""Evaluations while a method trains: their questions, which are held out, and which of them is the best."""

import json
from pathlib import Path
from typing import Any

import pytest
from probe_fakes import completed

from raft_ray.config import BestBy, Config, EvalConfig, settings
from raft_ray.data import Row, read_table
from raft_ray.distill.selection import best, evaluation_line, kept_steps, reason, stops
from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate import ifeval
from raft_ray.evaluate.validation import BATCH_SIZE, make_validation_set, validation_rows
from raft_ray.models import TINY, load_chat, resolve
from raft_ray.models.output_measures import Drift
from raft_ray.storage.hashing import joint_hash


def config_of(*keys: str) -> Config:
    return settings.load("smoke", ["data.train=train.jsonl", "data.test=null", "data.limit=null", *keys])


@pytest.fixture
def source(tmp_path: Path) -> str:
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(json.dumps({"prompt": f"What is {n}?", "answer": f"It is {n}."}) + "\n" for n in range(40)))
    return str(path)


def count(messages: Any, answer: str) -> tuple[int, int]:
    return 1, 1


def test_rows_held_out_are_the_seeds_and_in_no_order_of_training(source: str) -> None:
    config = config_of("eval.every=1", "eval.validation_rows=7", "eval.validation_ifeval_rows=0")
    whole = read_table(source, config.data, split="train")
    train, held = validation_rows(config, whole, count)
    assert (len(train), len(held)) == (33, 7)
    prompts = {row.prompt for row in train}
    assert prompts.isdisjoint(row.prompt for row in held)
    assert prompts | {row.prompt for row in held} == {row.prompt for row in whole}
    assert [row.index for row in train] == list(range(33))
    assert all(row.prompt == f"What is {row.line - 1}?" for row in train)
    again, same = validation_rows(config, whole, count)
    assert same == held
    assert list(again) == list(train)
    config.run.seed += 1
    assert validation_rows(config, whole, count)[1] != held

    config.eval.validation_rows = 21
    with pytest.raises(
        ConfigError, match=r"^eval\.validation_rows=21: would hold out more than half of the 40 training"
    ):
        validation_rows(config, whole, count)


def test_another_source_of_questions_holds_nothing_out_and_is_named_where_it_is_missing(source: str) -> None:
    config = config_of("eval.every=1", f"eval.validation={source}", "eval.validation_rows=5")
    whole = read_table(source, config.data, split="train")
    train, rows = validation_rows(config, whole, count)
    assert train is whole
    assert len(rows) == 5
    config.eval.validation = "gone.jsonl"
    with pytest.raises(DataError, match=r"^eval\.validation=gone\.jsonl: no such file"):
        validation_rows(config, whole, count)
    config.eval.validation, config.eval.validation_ifeval_rows = source, 600
    with pytest.raises(ConfigError, match=r"^eval\.validation_ifeval_rows=600: IFEval has 541 prompts"):
        validation_rows(config, whole, count)


def test_answers_are_scored_as_at_the_end_and_shown_by_their_share_of_the_base(source: str) -> None:
    config = config_of("eval.every=1", "eval.general_rows=2", "eval.validation_ifeval_rows=3", "eval.validation_rows=4")
    _, rows = validation_rows(config, read_table(source, config.data, split="train"), count)
    asked = make_validation_set(config, load_chat(resolve(TINY), config.model), 10**6, rows[:2])
    prompts = ifeval.load_prompts(3, config.run.seed)
    kinds = {row.prompt: "domain" for row in rows} | {one.prompt: "ifeval" for one in prompts}

    def measured(texts, **options):
        return asked.figures(completed(asked.begin(), lambda text, _: texts[kinds.get(text, "general")], **options))

    base = {"domain": rows[0].answer, "general": "two words", "ifeval": "Yes."}
    figures = measured(base)
    assert figures["n"] == {"domain": 2, "ifeval": 3, "general": 2}
    assert (figures["accuracy"], figures["metric"], figures["words"], figures["too_long"]) == (0.5, "contains", 2, 0)
    assert figures["ifeval"] == ifeval.accuracies(prompts, ["Yes."] * 3)["prompt_strict"]
    first = evaluation_line(0, figures, Drift(0.0, 0.0, 1.0, 4, 2), None, 1.0)
    assert first["of_base"]["accuracy"] == first["of_base"]["words"] == 1
    later = measured({"domain": "no", "general": "one", "ifeval": "Yes."})
    line = evaluation_line(3, later, Drift(0.2, 0.3, 0.9, 4, 2), first, 1.0)
    assert (line["drift"], line["drift_first"], line["of_base"]["words"], line["of_base"]["accuracy"]) == (
        0.2,
        0.3,
        0.5,
        0,
    )
    assert measured(base, tokens=10**6)["truncated"] == {"domain": 1, "ifeval": 1, "general": 1}
    # What has no room is not asked, and counts as wrong.
    assert (measured(base, context=2)["too_long"], measured(base, context=2)["accuracy"]) == (7, 0)


def test_calls_of_engines_are_cut_alike_however_many_engines_there_are(source: str) -> None:
    config = config_of("eval.every=1", "eval.validation_ifeval_rows=0", "eval.general_rows=null")
    chat = load_chat(resolve(TINY), config.model)
    rows = list(read_table(source, config.data, split="train"))
    asked = make_validation_set(config, chat, 10**6, rows)
    batches = list(iter(asked.begin().take, None))
    assert len(batches) > 1
    assert all(BATCH_SIZE / 2 < len(batch.questions) < 1.5 * BATCH_SIZE for batch in batches)
    limits = [one.limit for batch in batches for one, _ in batch.questions.values()]
    assert limits == sorted(limits, reverse=True)
    assert asked.inputs != make_validation_set(config, chat, 10**6, rows[1:]).inputs
    with pytest.raises(DataError, match=r"^eval\.general: no prompt leaves room for an answer in a context of 1;"):
        make_validation_set(config, chat, 1, rows)


def lines(*found: tuple[float, float]) -> list[dict[str, Any]]:
    """Accuracy and drift of steps 0, 10, 20, ..."""
    return [{"step": 10 * i, "accuracy": accuracy, "drift": drift} for i, (accuracy, drift) in enumerate(found)]


LINES = lines((0.9, 0.0), (0.4, 0.02), (0.6, 0.05), (0.6, 0.04), (0.8, 0.3))


@pytest.mark.parametrize(
    ("max_drift", "step", "why"),
    [
        (None, 40, "the most accurate: validation accuracy 80.0%, drift 0.3"),
        (0.1, 20, "the most accurate within eval.max_drift=0.1: validation accuracy 60.0%"),
        (0.03, 10, "the most accurate within eval.max_drift=0.03"),
        (0.01, 10, "the least drift, since no evaluation lies within eval.max_drift=0.01"),
    ],
)
def test_the_best_is_the_most_accurate_trained_step_within_the_drift(
    max_drift: float | None, step: int, why: str
) -> None:
    chosen = best(LINES, max_drift)
    assert chosen["step"] == step
    assert reason(chosen, max_drift).startswith(why)
    assert best(LINES[:1], max_drift) is None


def test_training_stops_after_so_many_evaluations_without_a_better_one() -> None:
    asked = EvalConfig(every=10, max_drift=0.1, patience=2)
    assert [stops(LINES[:n], asked) for n in range(1, 6)] == [False, False, False, False, True]
    asked.max_drift = None
    assert not stops(LINES, asked)
    asked.patience = None
    assert not stops(lines((0.1, 0), (0.9, 0.1), (0.1, 0.2), (0.1, 0.3)), asked)


def test_the_best_models_of_all_checkpoints_that_a_run_may_go_on_from_are_kept() -> None:
    asked = EvalConfig(every=10, max_drift=0.1)
    assert kept_steps(LINES, asked, [10, 20, 40]) == {10, 20}
    asked.max_drift = None
    assert kept_steps(LINES, asked, [20, 40]) == {20, 40}


def test_the_questions_have_the_hash_that_stored_runs_hold() -> None:
    config = config_of("eval.every=1", "eval.general_rows=3", "eval.validation_ifeval_rows=2", "model.date=2027-01-01")
    rows = [Row(n, n + 1, [{"role": "user", "content": f"{n}?"}], "yes", ["yes"]) for n in range(2)]
    chat = load_chat(resolve(TINY), config.model)
    hashes = []
    for config.eval.best_by in BestBy:
        hashes.append(joint_hash(make_validation_set(config, chat, 512, rows).inputs)[:16])

    assert hashes == ["11bbdd3a4dc4d571", "4550516091fdf253"]
