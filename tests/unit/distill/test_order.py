"""The order of rows and of rehearsal's prompts, and their records; the spans of a trajectory that crosses updates."""

import sys
from collections import Counter
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_ray.config import Response
from raft_ray.config.streams import TABLE, Stream
from raft_ray.distill.ledger import Ledger
from raft_ray.distill.order import Capacity, RowOrder, SampleId, balanced_shards
from raft_ray.distill.trajectory import RolloutBatch, SampleInfo, given_trajectories, with_tokens
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.runs.records import RunRecords


@pytest.mark.parametrize("call", ["scored", "unready", "release"])
def test_more_rows_than_there_are_cannot_leave(call: str) -> None:
    with pytest.raises(ValueError, match="rows leave"):
        getattr(Capacity(batch=4, max_staleness=0), call)(1)


@given(st.integers(1, 40), st.integers(1, 9), st.integers(1, 4), st.integers(0, 5))
def test_every_row_comes_once_an_epoch_and_in_the_seeds_order(rows: int, batch: int, epochs: int, seed: int) -> None:
    order = RowOrder(rows, batch, epochs, seed)
    places = [place for step in range(order.steps) for place in order.batch_of(step)]
    assert Counter(places) == Counter(SampleId(epoch, row) for epoch in range(epochs) for row in range(rows))
    assert places == [p for s in range(order.steps) for p in RowOrder(rows, batch, epochs, seed).batch_of(s)]


def test_max_steps_ends_the_run_early() -> None:
    order = RowOrder(rows=10, batch=4, epochs=3, seed=0, max_steps=2)
    assert order.steps == 2
    with pytest.raises(IndexError):
        order.batch_of(2)


@given(st.lists(st.integers(1, 100), max_size=20), st.integers(1, 5))
def test_shares_hold_every_row_once_differ_by_one_row_at_most_and_balance_tokens(tokens: list[int], ranks: int) -> None:
    shards = balanced_shards(tokens, ranks)
    assert sorted(i for shard in shards for i in shard) == list(range(len(tokens)))
    assert max(map(len, shards)) <= -(-len(tokens) // ranks)
    assert all(len({0, 3} & set(shard)) == 1 for shard in balanced_shards([100, 1, 1, 100], 2))


def test_the_work_of_sharing_rows_out_does_not_grow_with_the_ranks() -> None:
    """The pipeline actor does it for every rank, in every step."""
    calls = {4: 0, 64: 0}
    for ranks in calls:

        def count(*_: object, ranks: int = ranks) -> None:
            calls[ranks] += 1

        sys.setprofile(count)
        try:
            balanced_shards(list(range(256)), ranks)
        finally:
            sys.setprofile(None)
    assert calls[64] < 2 * calls[4]


@pytest.mark.parametrize(
    ("spans", "length", "kept"),
    [
        ([(0, 0)], 5, [(0, 0)]),
        ([(0, 0), (1, 3)], 5, [(0, 0), (1, 3)]),
        ([(0, 0), (1, 5)], 5, [(0, 0)]),  # the row ended before the update
        ([(0, 0), (1, 0)], 5, [(1, 0)]),  # it had not begun
        ([(0, 0), (1, 2), (2, 2), (3, 4)], 4, [(0, 0), (2, 2)]),
    ],
)
def test_a_span_counts_if_it_has_a_token(
    spans: list[tuple[int, int]], length: int, kept: list[tuple[int, int]]
) -> None:
    assert with_tokens(spans, length) == kept


# Rehearsal


def info(sample_id: SampleId, version: int = 0, length: int = 3) -> SampleInfo:
    return SampleInfo(sample_id, version, length, length > 5, "rollout-0", 60, 0.5)


@settings(max_examples=100, deadline=None)
@given(
    rows=st.integers(1, 20),
    batch=st.integers(1, 8),
    prompts=st.integers(1, 9),
    part=st.integers(1, 9),
    every=st.integers(1, 4),
    seed=st.integers(0, 9),
)
def test_each_step_takes_its_rows_from_both_orders_and_every_prompt_once_in_an_epoch_of_its_own(
    rows: int, batch: int, prompts: int, part: int, every: int, seed: int
) -> None:
    plain = RowOrder(rows, batch, 3, seed)
    order = plain.with_stream(Stream(name="rehearsal", rows=part, every=every), prompts)
    part = min(part, prompts)
    assert order.steps == plain.steps
    assert order.rows_per_step == batch + part
    rehearsed: list[SampleId] = []
    for step in range(order.steps):
        both = order.batch_of(step)
        own = [each for each in both if order.owns(each)]
        assert own == plain.batch_of(step)
        assert both[: len(own)] == own
        assert len(both) - len(own) == (part if step % every == 0 else 0)
        rehearsed += both[len(own) :]
    assert {each.row for each in rehearsed} <= set(range(rows, rows + prompts))
    assert len(set(rehearsed)) == len(rehearsed)
    for epoch in range(len(rehearsed) // prompts):
        assert {each.row for each in rehearsed if each.epoch == epoch} == set(range(rows, rows + prompts))


@pytest.mark.parametrize("responses", list(product([Response.none, Response.stored], repeat=3)))
def test_the_order_of_the_scored_streams_has_their_rows_of_the_whole_order(responses: tuple[Response, ...]) -> None:
    order = RowOrder(10, 4, 2, 3, stream=replace(TABLE, response=responses[0]))
    order = order.with_stream(Stream(name="second", rows=3, every=2, response=responses[1]), 5)
    order = order.with_stream(Stream(name="third", rows=2, response=responses[2]), 7)

    scored = order.scored()
    for step in range(order.steps):
        expected = [each for each in order.batch_of(step) if order.stream_of(each).scored]
        assert (scored.batch_of(step) if scored else []) == expected


def test_a_longer_run_begins_as_a_shorter_one_does() -> None:
    short, long = (RowOrder(10, 4, epochs, 3).with_stream(Stream(name="rehearsal", rows=3), 5) for epochs in (1, 4))
    assert [short.batch_of(step) for step in range(2)] == [long.batch_of(step) for step in range(2)]
    assert short.done(2) == long.done(2) == RowOrder(10, 4, 1, 3).done(2) | {"rehearsal_rows": 5, "rehearsal_batch": 3}


def test_the_prompts_order_is_none_of_the_rows_orders_which_are_what_they_are_without() -> None:
    order = RowOrder(50, 10, 1, 0).with_stream(Stream(name="rehearsal", rows=10), 50)
    own = [each.row for step in range(5) for each in order.batch_of(step)[:10]]
    rehearsed = [each.row - 50 for step in range(5) for each in order.batch_of(step)[10:]]
    assert sorted(own) == sorted(rehearsed)
    assert own != rehearsed
    order = RowOrder(10, 4, 2, 3)
    assert order.with_stream(Stream(name="rehearsal", rows=0), 5) is order
    assert order.done(1) == {"rows": 10, "batch": 4, "seed": 3, "position": 4}
    expected = np.random.default_rng([3, 0]).permutation(10)[:4]
    assert [each.row for each in order.batch_of(0)] == expected.tolist()


def test_a_step_goes_on_without_prompts_that_are_quarantined_but_not_without_rows_of_the_training_set() -> None:
    order = RowOrder(rows=2, batch=2, epochs=1, seed=0).with_stream(Stream(name="rehearsal", rows=2), 2)
    ledger = Ledger(order, 0, quarantined=[2, 3])
    taken = ledger.take(1)
    assert {each.row for each in taken.sample_ids} == {0, 1}
    ledger.generated(taken, [3, 3])
    ledger.scored(taken, [(info(each), None) for each in taken.sample_ids])
    assert len(ledger.shard(0, 0, 1)) == 2

    ledger = Ledger(order, 0, quarantined=[0, 1])
    taken = ledger.take(1)
    ledger.generated(taken, [3, 3])
    with pytest.raises(RaftError, match="engines died on each of its 2 rows"):
        ledger.shard(0, 0, 1)

    # Of SFT the ledger has the prompts alone.
    ledger = Ledger(order.following, 0, quarantined=[2, 3])
    assert ledger.take(1) is None
    assert ledger.shard(0, 0, 1) == []


def test_an_answer_that_is_given_was_cut_off_where_it_lacks_the_end_of_its_turn() -> None:
    """As some of the original model's are, with `distill.rehearsal.kind=replay_kl`."""
    given = [EncodedRow(row, [1], [], [1], response=ids) for row, ids in ((1, (5, 6)), (2, (5, 9)))]
    table = EncodedRows([EncodedRow(0, [1], [5, 9], [1]), *given])
    batch = RolloutBatch(0, 0, tuple(SampleId(0, row) for row in table))
    assert [one.info.truncated for one in given_trajectories(batch, table, 0)] == [False, True, False]


def test_metrics_and_trace_tell_both_kinds_apart(tmp_path: Path) -> None:
    order = RowOrder(rows=4, batch=2, epochs=1, seed=0).with_stream(Stream(name="rehearsal", rows=3), 3)
    records = RunRecords(tmp_path, order)
    ids = order.batch_of(0)
    infos = [info(each, length=2 if order.owns(each) else 8) for each in ids]
    record: dict[str, Any] = {"seconds": {}, "rehearsal_kl": 0.25}
    records.add(0, infos, record)
    line = records.last
    assert (line["rows"], line["response_length"], line["truncated"]) == (2, 2, 0)
    assert (line["rehearsal_rows"], line["rehearsal_length"], line["rehearsal_truncated"]) == (3, 8, 1)
    assert line["rehearsal_kl"] == 0.25

    # Of a method whose own rows nobody samples.
    records.add(1, [info(each) for each in order.batch_of(1)[2:]], record)
    line = records.last
    assert (line["rows"], line["response_length"], line["rehearsal_length"]) == (2, None, 3)
    records.close()
    assert (tmp_path / "trace.jsonl").read_text().count('"version": null') == 2


def test_the_latest_rehearsal_kl_is_shown_between_its_steps_but_not_recorded(tmp_path: Path) -> None:
    records = RunRecords(
        tmp_path, RowOrder(rows=4, batch=2, epochs=1, seed=0).with_stream(Stream(name="rehearsal", rows=3, every=2), 3)
    )
    for step, kl in enumerate((0.25, None)):
        records.add(step, [], {"seconds": {}, "rehearsal_kl": kl})
    assert (records.last["rehearsal_rows"], records.last["rehearsal_kl"]) == (0, 0.25)
    assert (tmp_path / "metrics.jsonl").read_text().count("0.25") == 1


def test_rows_are_admitted_all_or_none() -> None:
    capacity = Capacity(batch=4, max_staleness=0)
    assert (capacity.admit(3), capacity.admit(2), capacity.in_flight) == (True, False, 3)
