"""Prefix trees of any shape hold each prefix once and give the hidden states of plain sequences."""

from functools import cache, partial
from unittest.mock import patch

import torch
from gpu_attention import CPU, KERNEL, gpu_layout, variable_length_attention
from hypothesis import given, settings
from hypothesis import strategies as st
from step_fixture import tiny_model

from raft_ray.models import prefix_tree, tree_attention
from raft_ray.models.head import response_hidden

TOKENS = st.lists(st.integers(0, 2), min_size=1, max_size=6)


@cache
def tree_model():
    model = tiny_model(0).eval().requires_grad_(False)
    assert prefix_tree.enable_prefix_trees(model)
    return model


@settings(max_examples=40)
@given(st.lists(st.tuples(TOKENS, TOKENS), min_size=1, max_size=6), st.integers(1, 9))
def test_a_tree_has_each_prefix_once_and_computes_what_its_sequences_do(pairs, block):
    prefixes = {tuple((first + second)[:end]) for first, second in pairs for end in range(1, len(first + second))}
    with patch.object(tree_attention, "MIN_BLOCK", block):
        tree, _ = prefix_tree.build_tree(pairs)
        blocks = tree_attention.TreeBlocks(tree.ends_N, tree.position_ids[0].tolist())
        hidden = prefix_tree.predicting_hidden(tree_model(), pairs)

    assert tree.input_ids.numel() == len(prefixes)
    assert sum(map(len, blocks.keys)) <= 3 * len(prefixes)
    assert torch.allclose(hidden, response_hidden(tree_model(), pairs), atol=1e-5)


def test_a_layer_that_mixes_tokens_outside_of_attention_is_found_in_bfloat16_too():
    assert prefix_tree.enable_prefix_trees(tiny_model(0).bfloat16())
    model = tiny_model(0).bfloat16()
    model.model.layers[0].mlp.register_forward_hook(lambda _, __, out: out + 0.005 * out.cumsum(1))

    assert not prefix_tree.enable_prefix_trees(model)
    assert prefix_tree.tree_depth(model) == 0


@settings(max_examples=25)
@given(st.lists(st.tuples(TOKENS, TOKENS), min_size=1, max_size=6))
def test_the_layout_for_gpus_computes_what_the_sequences_do(pairs):
    with gpu_layout():
        hidden = prefix_tree.predicting_hidden(tree_model(), pairs)

    assert torch.allclose(hidden, response_hidden(tree_model(), pairs), atol=1e-5)


def test_the_trial_refuses_a_kernel_that_is_missing_or_masks_another_way():
    agrees = partial(tree_attention.branches_agree, ((2, 8), (1, 8), (1, 8)), torch.bfloat16, CPU)

    assert not agrees()
    for aligns_ends in (True, False):
        with patch(KERNEL, partial(variable_length_attention, aligns_ends=aligns_ends)):
            assert agrees() == aligns_ends
