"""The targets of given responses are computed once, if those of all rows fit."""

import numpy as np
from step_fixture import rows_and_samples, tiny_model

from raft_ray.config import Config, Method
from raft_ray.distill import target_cache
from raft_ray.distill.teacher import score


def test_a_second_epoch_takes_no_forward_pass(monkeypatch):
    config, model, passes = Config(), tiny_model(0).eval(), []
    table = dict(enumerate(rows_and_samples(3)[0]))
    assert target_cache.cached_targets(model, config, table) is None
    config.distill.method, config.distill.off_policy = Method.opd, True
    prompts, answers = zip(*((tuple(row.prompt), tuple(row.answer)) for row in table.values()), strict=True)
    expected = score(model, prompts, list(map(np.array, answers)), top_k=512, tokens=99)
    model.model.register_forward_hook(lambda *_: passes.append(1))

    found = list(map(target_cache.cached_targets(model, config, table), prompts * 2, answers * 2))

    assert len(passes) == 3
    for (ids, values, _), (own_ids, own_values, _) in zip(expected * 2, found, strict=True):
        assert np.array_equal(ids, own_ids)
        assert np.allclose(values, own_values, rtol=2e-3)
    monkeypatch.setattr(target_cache, "MAX_BYTES", 1000)
    assert target_cache.cached_targets(model, config, table) is None
