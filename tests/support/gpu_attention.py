"""Runs the GPU's layout of a prefix tree on the CPU."""

from contextlib import contextmanager
from itertools import pairwise
from unittest.mock import patch

import torch

from raft_ray.models import prefix_tree
from raft_ray.models.tree_attention import TreeBranches, find_branches

KERNEL, CPU = "torch.nn.attention.varlen.varlen_attn", torch.device("cpu")


def variable_length_attention(query, key, value, query_offsets, key_offsets, *longest, aligns_ends=True, **options):
    """Computes what FlashAttention's causal kernel is documented to, which needs a GPU."""
    parts = []
    for queries, keys in zip(pairwise(query_offsets), pairwise(key_offsets), strict=True):
        q, k, v = (each[slice(*at)].transpose(0, 1) for each, at in ((query, queries), (key, keys), (value, keys)))
        assert q.shape[1] <= longest[0]
        assert k.shape[1] <= longest[1]
        mask = torch.ones(q.shape[1], k.shape[1], dtype=torch.bool).tril((k.shape[1] - q.shape[1]) * aligns_ends)
        parts.append(
            torch.nn.functional.scaled_dot_product_attention(q, k, v, mask, scale=options["scale"], enable_gqa=True)
        )
    return torch.cat(parts, dim=1).transpose(0, 1)


@contextmanager
def gpu_layout():
    def branches(ends_N, positions):
        return TreeBranches.of(find_branches(ends_N, positions), CPU)

    with patch(KERNEL, variable_length_attention), patch.object(prefix_tree, "TreeBlocks", branches):
        yield
