"""Learned rows rest, are asked again, and end the training."""

import json
import random

import pytest
import torch
from step_fixture import tiny_model

from raft_ray.config.streams import Stream
from raft_ray.distill.learned_rows import LearnedRows
from raft_ray.distill.order import RowOrder
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.models.likelihood import log_likelihoods
from raft_ray.models.prefix_tree import enable_prefix_trees, tree_depth
from raft_ray.models.prompts import EncodedRow

ORDER = RowOrder(rows=4, batch=4, epochs=20, seed=0)


def train(learned, nats, first=0, order=ORDER):
    """Returns the epochs in which each row is trained, if `nats(sample)` is its loss."""
    epochs = {}
    for step in range(first, order.steps):
        if step >= learned.last_step:
            break
        trained = [each for each in order.batch_of(step) if each not in learned.resting(step)]
        for each in trained:
            epochs.setdefault(each.row, []).append(each.epoch)
        learned.update(step, {each: nats(each) for each in trained if each in learned.watched(step)})
    return epochs


def test_a_learned_row_rests_longer_each_time_and_a_forgotten_one_comes_back():
    def nats(sample):
        return 5.0 if sample.row == 0 or (sample.row, sample.epoch) == (1, 6) else 0.01

    epochs = train(LearnedRows(ORDER, 0.8), nats)

    assert epochs[0] == list(range(20))
    assert epochs[1] == [0, 1, 3, 6, 7, 8, 10, 13, 17]
    assert epochs[2] == [0, 1, 3, 6, 10, 15]


@pytest.mark.parametrize("may_end", [True, False])
def test_the_rate_falls_and_the_training_ends_once_all_rows_are_learned(may_end):
    learned = LearnedRows(ORDER, 0.8, may_end=may_end)
    train(learned, lambda sample: 0.0 if sample.epoch >= 4 else 1.0)

    assert (learned.learned_after, learned.last_step) == (6, 9 if may_end else 20)
    assert [learned.lr_factor(step) for step in (6, 7, 8)] == ([0.75, 0.5, 0.25] if may_end else [1, 1, 1])
    assert all(len(learned.resting(step)) < 4 for step in range(20))


def test_rehearsed_rows_never_rest_and_nothing_does_without_the_key():
    order = ORDER.with_stream(Stream(name="held", rows=1).holding(1.0), 1).with_stream(Stream(name="taught", rows=1), 1)
    epochs = train(LearnedRows(order, 0.8, may_end=False), lambda sample: 0.0, order=order)

    assert len(epochs[4]) == 20 > len(epochs[5])
    assert all(len(each) == 20 for each in train(LearnedRows(ORDER, None), lambda sample: 0.0).values())


@pytest.mark.parametrize(("stream", "learned_after"), [(Stream(rows=4), 10), (Stream(rows=4).holding(1.0), 2)])
def test_a_training_does_not_end_before_it_has_seen_each_teaching_example(stream, learned_after):
    order = ORDER.with_stream(stream, 39)
    learned = LearnedRows(order, 0.8)
    epochs = train(learned, lambda sample: 0.0, order=order)

    assert learned.learned_after == learned_after
    assert (len(epochs) == 4 + 39) == stream.teaches


@pytest.mark.parametrize("seed", range(20))
def test_a_restored_state_goes_on_as_the_whole_training_does(seed):
    def nats(sample):
        return 3.0 * (random.Random(f"{seed} {sample}").random() < 0.35)

    cut = random.Random(seed).randrange(1, 12)
    whole, before, after = (LearnedRows(ORDER, 0.8) for _ in range(3))
    expected = train(whole, nats)
    epochs = train(before, nats, order=RowOrder(4, 4, 20, 0, max_steps=cut))
    after.load_state_dict(json.loads(json.dumps(before.state_dict())))
    rest = train(after, nats, first=cut)

    assert {row: own + rest.get(row, []) for row, own in epochs.items()} == expected
    assert after.last_step == whole.last_step


@pytest.mark.parametrize("trees", [False, True])
def test_the_student_reports_the_likelihood_of_each_answer(trees):
    rows = [EncodedRow(7 + index, [3, 4, 5 + index], [9, 8, 7, 2][index:], []) for index in range(3)]
    pairs = [(row.prompt, row.answer) for row in rows]
    model = tiny_model(0).eval()
    expected = log_likelihoods(model, pairs)
    assert not trees or enable_prefix_trees(model)
    student = Student(model, 1.0)
    student.answer_nats = {}
    with torch.no_grad():
        for batch in make_micro_batches(
            rows, None, total=3, tokens=12, share_prompt=False, tree_depth=tree_depth(model)
        ):
            student(batch)

    assert [-float(student.answer_nats[row.row]) for row in rows] == pytest.approx(expected, rel=1e-4)
    assert log_likelihoods(model, pairs, tokens=12) == pytest.approx(expected, rel=1e-4)
