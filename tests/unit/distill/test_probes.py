"""When learners let answer and response of a row share its prompt."""

import math
from typing import Any
from unittest.mock import MagicMock

import pytest
from transformers import PreTrainedConfig

from actors.distill import probes
from raft_ray.config import settings
from raft_ray.errors import ModelError
from raft_ray.models.prompts import EncodedRow, EncodedRows


def engine_of(**keys: Any) -> Any:
    return MagicMock(**{"module.model.config": PreTrainedConfig(**keys)})


@pytest.mark.parametrize(
    ("error", "keys", "message"),
    [
        # The forward pass was left half-way, and ZeRO-3 holds parameters until its end.
        (math.inf, ["learner.zero_stage=3"], "learner.zero_stage=3: .* set learner.share_prompt=false"),
        (0.5, ["learner.zero_stage=3"], None),
        (math.inf, ["learner.zero_stage=1"], None),
        (math.nan, ["learner.zero_stage=1"], None),
        (0.5, ["learner.share_prompt=true"], "learner.share_prompt=true: .* set learner.share_prompt=false"),
    ],
)
def test_rows_share_their_prompts_only_where_that_was_measured_to_be_right(
    error: float, keys: list[str], message: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = settings.load("smoke", ["data.train=train.jsonl", *keys])
    engine = engine_of()
    monkeypatch.setattr(probes, "sharing_error", lambda *_: error)
    table = EncodedRows([EncodedRow(0, [1, 2], [3], [])])

    def decide() -> tuple[bool, str | None]:
        return probes.may_share_prompts(engine, config.plan, table, lambda found: found)

    if message is not None:
        with pytest.raises(ModelError, match=message):
            decide()
    else:
        may, notice = decide()
        assert may is False
        assert (notice or "").startswith("prompts are not shared: ")


def test_sharing_is_measured_on_the_row_whose_response_may_end_furthest(monkeypatch: pytest.MonkeyPatch) -> None:
    config = settings.load("smoke", ["data.train=train.jsonl", "rollout.max_new_tokens=64"])
    engine = engine_of()
    table = EncodedRows([EncodedRow(0, [1] * 10, [2] * 90, []), EncodedRow(1, [1] * 60, [2] * 5, [])])
    # As of a model that attends to the last 110 tokens.
    monkeypatch.setattr(
        probes, "sharing_error", lambda _, row, response, __: float(len(row.prompt) + len(response) > 110)
    )
    assert probes.may_share_prompts(engine, config.plan, table, lambda found: found)[0] is False


@pytest.mark.parametrize(
    ("keys", "indices", "may"),
    [
        ({"sliding_window": 124}, 164, True),
        ({"sliding_window": 123}, 164, False),
        ({"attention_chunk_size": 123}, 164, False),
        ({"sliding_window": 123, "layer_types": ["full_attention"]}, 164, True),
        ({"sliding_window": -1}, 164, True),
        ({}, 163, False),
    ],
)
def test_no_row_may_leave_a_window_by_its_positions_or_by_its_indices(
    keys: dict[str, int], indices: int, may: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = settings.load("smoke", ["data.train=train.jsonl", "rollout.max_new_tokens=64"])
    table = EncodedRows([EncodedRow(0, [1] * 10, [2] * 90, []), EncodedRow(1, [1] * 60, [2] * 5, [])])
    monkeypatch.setattr(probes, "sharing_error", lambda _, row, more, __: len(row.prompt + row.answer + more) > indices)
    assert probes.may_share_prompts(engine_of(**keys), config.plan, table, float)[0] is may


def test_weights_that_training_has_changed_are_verified_again_and_again() -> None:
    config = settings.load("smoke")

    assert probes.probed_versions(config.plan) == 1
    assert [version for version in range(100) if probes.is_probed_later(config.sync, version)] == [8, 16, 32, 64]
