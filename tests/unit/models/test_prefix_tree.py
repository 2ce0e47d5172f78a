"""Prefix trees of any shape hold each prefix once and give the hidden states of plain sequences."""

from functools import cache
from unittest.mock import patch

import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from step_fixture import tiny_model

from raft_ray.models import prefix_tree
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
    with patch.object(prefix_tree, "MIN_BLOCK", block):
        tree, _ = prefix_tree.build_tree(pairs)
        hidden = prefix_tree.predicting_hidden(tree_model(), pairs)

    assert tree.input_ids.numel() == len(prefixes)
    assert sum(len(each.keys_S) for each in tree.blocks) <= 3 * len(prefixes)
    assert torch.allclose(hidden, response_hidden(tree_model(), pairs), atol=1e-5)


def test_a_layer_that_mixes_tokens_outside_of_attention_is_found_in_bfloat16_too():
    assert prefix_tree.enable_prefix_trees(tiny_model(0).bfloat16())
    model = tiny_model(0).bfloat16()
    model.model.layers[0].mlp.register_forward_hook(lambda _, __, out: out + 0.005 * out.cumsum(1))

    assert not prefix_tree.enable_prefix_trees(model)
    assert prefix_tree.tree_depth(model) == 0
