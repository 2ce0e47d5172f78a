"""A step takes the fastest form that fits the room, and a teacher's pass that does not fit is halved."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from step_fixture import rows_and_samples, tiny_model

from raft_ray.config import Graphs, LearnerConfig, Offload
from raft_ray.distill import pass_sizes, teacher
from raft_ray.distill.pass_sizes import PassCosts, measure_costs, micro_batch_tokens, plan_passes, trained_layers
from raft_ray.models.load_checks import checkpoint_layers
from raft_ray.system.machine import GIB

COSTS = PassCosts(layers=36, per_layer=90_000, per_checkpoint=4096, per_batch=GIB, logits=1.25 * GIB)
"""About those of a 3B model."""


def plan(gib, waiting, **keys):
    return plan_passes(LearnerConfig(**keys), COSTS, gib * GIB, largest=max(waiting, default=7000), waiting=waiting)


def test_layers_are_checkpointed_before_a_step_is_forwarded_twice():
    roomy, tight, tiny = (plan(gib, [7000, 7000]) for gib in (60, 20, 5))

    assert (roomy.checkpointed, roomy.keeps_graphs) == (0, True)
    assert 0 < tight.checkpointed < 36
    assert tight.keeps_graphs
    assert COSTS.need([7000, 7000], tight.checkpointed - 1) > 20 * GIB >= tight.need
    assert (tiny.checkpointed, tiny.keeps_graphs) == (36, False)


def test_the_users_settings_win():
    assert plan(60, [], gradient_checkpointing=True).checkpointed == 36
    assert plan(60, [], offload=[Offload.activations]).checkpointed == 36
    assert plan(5, [], gradient_checkpointing=False).checkpointed == 0
    assert not plan(60, [7000, 7000], graphs=Graphs.two_pass).keeps_graphs
    assert plan(5, [7000, 7000], graphs=Graphs.keep_graph).keeps_graphs
    assert micro_batch_tokens(LearnerConfig(max_tokens_per_microbatch=512), COSTS, 60 * GIB) == 512


@settings(max_examples=50)
@given(st.floats(2.5, 200), st.sampled_from([None, False, True]), st.integers(0, 5))
def test_micro_batches_of_the_chosen_size_fit_and_grow_with_the_room(gib, checkpointing, count):
    learner = LearnerConfig(gradient_checkpointing=checkpointing)
    tokens = micro_batch_tokens(learner, COSTS, gib * GIB)

    assert tokens <= micro_batch_tokens(learner, COSTS, 2 * gib * GIB) <= pass_sizes.MAX_TOKENS
    if tokens > pass_sizes.MIN_TOKENS:
        assert plan_passes(learner, COSTS, gib * GIB, largest=tokens, waiting=[tokens] * count).need <= gib * GIB


def test_the_measured_costs_count_activations_of_the_layers_that_the_backward_pass_reaches():
    model = tiny_model(0).train()
    checkpoint_layers(model)
    whole = measure_costs(model)
    model.requires_grad_(False).model.layers[1].requires_grad_(True)
    upper = measure_costs(model)

    assert (whole.layers, upper.layers) == (2, 1)
    assert trained_layers(model) == [model.model.layers[1]]
    assert all(layer.gradient_checkpointing for layer in model.model.layers)
    # A layer keeps four tensors of its MLP's width, and about ten of the hidden size.
    assert whole.per_layer == pytest.approx(4 * (4 * 32 + 10 * 16), rel=0.25)
    assert whole.per_checkpoint == 4 * 16
    assert whole.per_batch > upper.per_batch == 0


def test_a_teachers_pass_that_runs_out_of_memory_is_repeated_in_halves(monkeypatch):
    (rows, samples), targets, most = rows_and_samples(5), teacher.targets, 2

    def limited(model, pairs, top_k):
        if len(pairs) > most:
            raise torch.OutOfMemoryError
        return targets(model, pairs, top_k)

    monkeypatch.setattr(teacher, "targets", limited)
    inputs = tiny_model(1).eval(), [row.teacher_prompt for row in rows], [s.trajectory.token_ids for s in samples]
    for (ids, logprobs, _), sample in zip(teacher.score(*inputs, top_k=12, tokens=1000), samples, strict=True):
        assert np.array_equal(ids, sample.teacher_ids)
        assert np.allclose(logprobs, sample.teacher_logprobs, atol=1e-2)
    most = 0
    with pytest.raises(torch.OutOfMemoryError):
        teacher.score(*inputs, top_k=12, tokens=1000)
