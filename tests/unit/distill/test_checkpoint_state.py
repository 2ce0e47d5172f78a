"""What a checkpoint may be gone on from; no Ray started."""

import json
import pickle
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from actors.distill.checkpoint import TrainingState, place_steps, weights_only
from raft_ray.config import settings
from raft_ray.config.resume import model_settings
from raft_ray.config.streams import Stream
from raft_ray.distill.order import RowOrder
from raft_ray.distill.step import random_state, set_random_state
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow, rows_digest

LIKE_BEFORE = ["data.train=train.jsonl", "learner.lr=1e-3", "refine.guards.leaks=[a]"]
ORDER = RowOrder(rows=10, batch=4, epochs=2, seed=3)


def state(step: int) -> TrainingState:
    return TrainingState(step, {}, ranks=2, zero_stage=1, order=ORDER.done(step), digest="same", settings={})


def test_another_number_of_ranks_and_more_epochs_go_on_but_quantised_states_stay_with_as_many_ranks() -> None:
    state(2).check(1, 1, replace(ORDER, epochs=5, max_steps=9), "same")
    kept = replace(state(2), settings={"learner.optimizer": "adamw_8bit"})
    kept.check(2, 1, ORDER, "same")
    with pytest.raises(RaftError, match=r"^learner\.num_workers=1: .*adamw_8bit.*resume with learner\.num_workers=2"):
        kept.check(1, 1, ORDER, "same")


@pytest.mark.parametrize(
    ("order", "digest", "message"),
    [
        (ORDER, "other", r"data\.train: its 10 rows are not the 10 that .* step 4 was trained on"),
        (replace(ORDER, rows=11), "same", r"data\.train: its 11 rows are not the 10"),
        (replace(ORDER, seed=4), "same", r"data\.train: .* in their order"),
        (replace(ORDER, max_steps=3), "same", r"learner\.max_steps: the run's newest checkpoint .* 4, .* after 3;"),
    ],
)
def test_other_rows_and_an_end_before_the_checkpoint_are_refused(order: RowOrder, digest: str, message: str) -> None:
    with pytest.raises(RaftError, match=message):
        state(4).check(2, 1, order, digest)


def test_each_parameter_has_a_count_of_steps_of_its_own_beside_it() -> None:
    parameters = [torch.nn.Parameter(torch.empty(2, device=device)) for device in ("meta", "cpu", "cpu")]
    optimizer, read = torch.optim.AdamW(parameters), torch.tensor(3.0)
    for parameter in parameters:
        optimizer.state[parameter]["step"] = read
    place_steps(optimizer)
    elsewhere, *here = (optimizer.state[parameter]["step"] for parameter in parameters)
    assert elsewhere.device.type == "meta"
    here[0] += 1
    assert (float(here[0]), float(here[1]), float(read)) == (4, 3, 3)


@pytest.mark.parametrize("had_gpu", [False, True])
def test_learners_that_moved_take_the_random_states_that_there_are(
    had_gpu: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(torch.cuda, "get_rng_state", torch.get_rng_state)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: had_gpu)
    states, drawn = random_state(), torch.rand(1)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: not had_gpu)
    set_random_state(states)
    assert torch.equal(torch.rand(1), drawn)


def test_what_decides_the_model_cannot_change_unless_that_is_asked_for() -> None:
    config = settings.load("raft", LIKE_BEFORE)
    kept = replace(state(2), settings=model_settings(config))
    assert json.loads(json.dumps(kept.settings)) == kept.settings
    same = ["learner.num_workers=9", "rollout.actors=3", "learner.max_steps=50", "eval.samples=1", "run.storage=there"]
    assert kept.check_settings(settings.load("raft", [*LIKE_BEFORE, *same])) is None
    other = ["learner.lr=0.5", "distill.top_k=9"]
    said = r"distill\.top_k=9 \(was 512\); learner\.lr=0\.5 \(was 0\.001\)"
    with pytest.raises(RaftError, match=rf"^{said}: not what the run's checkpoint of step 2 was made with; .*allow_ch"):
        kept.check_settings(settings.load("raft", [*LIKE_BEFORE, *other]))
    allowed = kept.check_settings(settings.load("raft", [*LIKE_BEFORE, *other, "run.allow_changes=true"]))
    assert re.fullmatch(rf"from step 2 on with {said}", allowed or "")


def test_more_epochs_after_a_short_batch_would_leave_out_rows() -> None:
    # The fifth batch has three of its four rows.
    short = RowOrder(rows=19, batch=4, epochs=1, seed=3)
    ended = TrainingState(5, {}, ranks=1, zero_stage=0, order=short.done(5), digest="same", settings={})
    ended.check(1, 0, short, "same")
    with pytest.raises(RaftError, match=r"learner\.epochs: .* short batch, after 19 rows; .* the 20th row"):
        ended.check(1, 0, replace(short, epochs=2), "same")


IDS = st.lists(st.integers(0, 9), max_size=3)
ROWS = st.lists(st.tuples(IDS, IDS, IDS), max_size=4)


@given(ROWS, ROWS)
def test_digests_differ_where_rows_do(
    one: list[tuple[list[int], list[int], list[int]]], other: list[tuple[list[int], list[int], list[int]]]
) -> None:
    def digest(rows: list[tuple[list[int], list[int], list[int]]]) -> str:
        return rows_digest({i: EncodedRow(i, *ids) for i, ids in enumerate(rows)})

    assert (digest(one) == digest(other)) == (one == other)


def test_rehearsal_decides_the_model_where_there_is_any_and_its_prompts_cannot_change() -> None:
    off = model_settings(settings.load("raft", LIKE_BEFORE))
    assert [key for key in off if key.startswith("distill.rehearsal")] == ["distill.rehearsal.rows"]
    on = [*LIKE_BEFORE, "distill.rehearsal.rows=4"]
    kept = replace(state(2), settings=model_settings(settings.load("raft", on)))
    with pytest.raises(RaftError, match=r"^distill\.rehearsal\.weight=3\.0 \(was 2\.0\): not what the run's"):
        kept.check_settings(settings.load("raft", [*on, "distill.rehearsal.weight=3"]))

    order = ORDER.with_stream(Stream(name="rehearsal", rows=4), 20)
    kept = replace(state(2), order=order.done(2))
    kept.check(2, 1, replace(ORDER, epochs=5, max_steps=9).with_stream(Stream(name="rehearsal", rows=4), 20), "same")
    said = r"data\.train: its 10 rows .* or, in rehearsal\.jsonl, its prompts are other"
    others = [
        (ORDER.with_stream(Stream(name="rehearsal", rows=3), 20), "same"),
        (ORDER.with_stream(Stream(name="rehearsal", rows=4), 21), "same"),
        (order, "other"),
    ]
    for other, digest in others:
        with pytest.raises(RaftError, match=said):
            kept.check(2, 1, other, digest)


class Code:
    """What runs when it is unpickled."""

    def __reduce__(self) -> Any:
        return pytest.fail, ("code of a file has run",)


def test_no_reader_runs_what_is_in_a_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD", "1")
    torch.save({"module": Code()}, tmp_path / "states.pt")
    with weights_only(), pytest.raises(pickle.UnpicklingError, match="Weights only load failed"):
        torch.load(tmp_path / "states.pt", weights_only=False)  # as DeepSpeed's converters do
