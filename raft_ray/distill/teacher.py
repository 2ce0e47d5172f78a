"""Answer-conditioned scoring: the frozen model's top-K log-probabilities of every response position (Eqs. 7-9).

Only one chunk of positions at a time has logits over the whole vocabulary.

Shapes: L response tokens, n positions of all responses in one list, D hidden, V vocabulary, K kept.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raft_ray import models
from raft_ray.config import TrainingPlan
from raft_ray.distill.head_products import chunk_positions
from raft_ray.distill.order import SampleId
from raft_ray.models.fused_layers import try_fusing
from raft_ray.models.head import Head, Pair, micro_batches
from raft_ray.models.prefix_tree import predicting_hidden, tree_depth, tree_groups
from raft_ray.models.prompts import EncodedRow, row_in_epoch

PADDING = 256
"""Tokens of padding in a forward pass at most: a further pass costs less than more of them."""

OWN_TOKEN = 0
"""As K, it asks for the log-probability of the response's own token in the place of the likeliest ones."""

TopK = tuple[np.ndarray, np.ndarray, float]
"""The teacher's targets for one response: `(ids [L, K] int32, log-probabilities at temperature 1 [L, K] float16, mean
top-K mass)`."""


def load_teacher(plan: TrainingPlan, folder: str, *, on_gpu: bool) -> Any:
    """Returns the frozen model in `folder`, ready to score on its device. Raises `ModelError`."""
    gpus = 1 if plan.learners_score else max(1, plan.teacher.num_gpus)
    model = models.load_frozen(folder, plan.model, gpus * on_gpu, trees=plan.learner.share_prompt is not False)
    # Stored responses are scored once, which takes less time than compiling the kernels.
    if on_gpu and gpus == 1 and plan.needs_rollouts and plan.learner.liger is not False:
        try_fusing(model, model.device, logging.warning)
    return model


def teacher_prompt(table: Mapping[int, EncodedRow], sample: SampleId, plan: TrainingPlan) -> list[int]:
    """What the teacher reads before a sample's response: the prompt with the reference answer (Eq. 7) or, with
    probability `teacher.reference_dropout`, the student's own. The run's seed, the epoch and the row alone decide."""
    row = row_in_epoch(table, sample.row, sample.epoch)
    # A stream of its own: the order of rows is seeded by the same numbers.
    random = np.random.default_rng(np.random.SeedSequence([plan.seed, sample.epoch], spawn_key=[sample.row]))
    return row.prompt if random.random() < plan.teacher.reference_dropout else row.teacher_prompt


def forward_passes(pairs: Sequence[Pair], tokens: int, depth: int = 0) -> Iterator[list[int]]:
    """Groups (prompt, response) pairs into forward passes of at most `tokens` padded tokens, as lists of indices.

    Rehearsal rows are often twice as long as the user's rows, which are not padded to their length. Pairs are grouped
    as prefix trees if none is longer than `depth`, the model's `tree_depth`.
    """
    lengths = [len(prompt) + len(response) for prompt, response in pairs]
    if max(lengths, default=0) <= depth:
        return tree_groups([prompt for prompt, _ in pairs], lengths, tokens)
    return micro_batches(lengths, tokens, padding=PADDING)


def targets(model: Any, pairs: Sequence[Pair], top_k: int) -> list[TopK]:
    """Computes the teacher's top-K targets in one forward pass. Call it with gradients disabled.

    Args:
        model: a causal model in evaluation mode.
        pairs: the teacher's prompt and the response, for each row.
        top_k: K, which is capped at the vocabulary size, or `OWN_TOKEN`.
    """
    head, lengths = Head.of(model), [len(response) for _, response in pairs]
    hidden_nD = predicting_hidden(model, pairs)
    if top_k == OWN_TOKEN:
        top = own_logprobs(hidden_nD, head, torch.tensor([token for _, response in pairs for token in response]))
    else:
        top = top_logprobs(hidden_nD, head, min(top_k, head.rows))
    top_ids, top_values = (each.cpu() for each in top)
    return [
        (ids.numpy(), values.to(torch.float16).numpy(), float(values.exp().sum(-1).mean()))
        for ids, values in zip(top_ids.split(lengths), top_values.split(lengths), strict=True)
    ]


@torch.inference_mode()
def score(
    model: Any,
    prompts: Sequence[Sequence[int]],
    responses: Sequence[np.ndarray],
    *,
    top_k: int,
    tokens: int,
) -> list[TopK]:
    """Computes the teacher's top-K targets for each response, in as many forward passes as needed.

    A pass that runs out of GPU memory is repeated in halves.

    Args:
        model: a causal model in evaluation mode.
        prompts: the teacher's prompts.
        responses: [L] int32 token ids each, L ≥ 1, appended to the prompts verbatim.
        top_k: K, which is capped at the vocabulary size, or `OWN_TOKEN`.
        tokens: the limit of padded tokens per forward pass.
    """
    pairs = [(list(prompt), response.tolist()) for prompt, response in zip(prompts, responses, strict=True)]
    found: dict[int, TopK] = {}
    groups = list(forward_passes(pairs, tokens, tree_depth(model)))[::-1]
    while groups:
        group = groups.pop()
        try:
            found |= zip(group, targets(model, [pairs[i] for i in group], top_k), strict=True)
        except torch.OutOfMemoryError:
            if len(group) == 1:
                raise
            groups += group[len(group) // 2 :], group[: len(group) // 2]
    return [found[i] for i in range(len(pairs))]


def top_logprobs(hidden_nD: Tensor, head: Head, kept: int) -> tuple[Tensor, Tensor]:
    """Each position's `kept` likeliest tokens, [n, K] int32, and their log-probabilities, [n, K] float32."""
    ids, values = [], []
    for part in hidden_nD.split(chunk_positions(head, on_gpu=hidden_nD.is_cuda)):
        top = head.logits(part).log_softmax(-1).topk(kept, dim=-1)
        ids.append(top.indices.to(torch.int32))
        values.append(top.values)
    return torch.cat(ids), torch.cat(values)


def own_logprobs(hidden_nD: Tensor, head: Head, tokens_n: Tensor) -> tuple[Tensor, Tensor]:
    """Returns the given token of each position, [n, 1] int32, and its log-probability, [n, 1] float32."""
    ids_n1, size = tokens_n.to(hidden_nD.device)[:, None], chunk_positions(head, on_gpu=hidden_nD.is_cuda)
    chunks = zip(hidden_nD.split(size), ids_n1.split(size), strict=True)
    return ids_n1.to(torch.int32), torch.cat(
        [head.logits(part).log_softmax(-1).gather(-1, ids) for part, ids in chunks]
    )
