"""A padded tree computes what the tree does, and a graph is used only after it has reproduced the eager pass.

A CPU cannot capture a graph, so a plain function stands in for one.
"""

from functools import cache
from unittest.mock import patch

import pytest
import torch
from gpu_attention import CPU, gpu_layout
from hypothesis import given, settings
from hypothesis import strategies as st
from step_fixture import tiny_model

from raft_ray.models import graphed_trees
from raft_ray.models.graphed_trees import GraphedTrees
from raft_ray.models.prefix_tree import build_tree, enable_prefix_trees, tree_hidden

TOKENS = st.lists(st.integers(0, 2), min_size=1, max_size=6)
PAIRS = [([1, 2, 3], [4, 5, 6]), ([1, 2, 7], [8, 9])]


@cache
def tree_model():
    model = tiny_model(0)
    assert enable_prefix_trees(model)
    return model


@pytest.fixture(autouse=True, scope="module")
def kernel():
    with gpu_layout():
        yield


def capturing(make=lambda function, *_, **__: function):
    return patch("torch.cuda.make_graphed_callables", side_effect=make)


def with_gradients(hidden, tree):
    hidden = hidden[:, : tree.input_ids.numel()]
    return [hidden, *torch.autograd.grad(hidden.sin().sum(), list(tree_model().model.parameters()))]


@settings(max_examples=10)
@given(st.lists(st.tuples(TOKENS, TOKENS), min_size=1, max_size=6))
def test_padding_changes_neither_hidden_states_nor_gradients(pairs):
    tree, _ = build_tree(pairs)
    with capturing():
        read = GraphedTrees(tree_model(), CPU, pytest.fail).reader(tree, max_new_tokens=1000)

    expected = with_gradients(tree_hidden(tree_model(), tree), tree)
    torch.testing.assert_close(with_gradients(read(), tree), expected, rtol=1e-4, atol=1e-4)


def test_trees_of_about_one_size_share_a_graph_and_those_that_do_not_fit_run_eagerly(monkeypatch):
    monkeypatch.setattr(graphed_trees, "MAX_GRAPHS", 2)
    graphs = GraphedTrees(tree_model(), CPU, pytest.fail)

    def has_graph(tokens, room=10_000):
        return graphs.reader(build_tree([([1] * tokens, [2])])[0], max_new_tokens=room) is not None

    with capturing() as capture:
        assert has_graph(20)
        assert has_graph(30)
        assert capture.call_count == 1
        assert not has_graph(200, room=150)
        assert has_graph(200)
        assert not has_graph(600)
        assert capture.call_count == 2


def baking_in_the_ids(function, arguments, **_):
    return lambda _, *others: function(arguments[0], *others)


def failing(*_, **__):
    raise RuntimeError("operation not permitted when stream is capturing")


@pytest.mark.parametrize("make", [baking_in_the_ids, failing])
def test_after_a_wrong_or_failed_capture_all_trees_run_eagerly_with_one_notice(make):
    notices = []
    graphs = GraphedTrees(tree_model(), CPU, notices.append)
    with capturing(make):
        assert [graphs.reader(build_tree(PAIRS)[0], max_new_tokens=1000) for _ in range(2)] == [None, None]

    assert len(notices) == 1
