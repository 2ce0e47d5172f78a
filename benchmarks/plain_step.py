"""The losses of a step and the teacher's pass in plain transformers, which `gpu_step.py` measures against.

`padded_losses` computes them as TRL does by default: padded batches and whole logits. `packed_losses` has TRL's
options for speed instead: rows without padding, Liger's layers, and its cross-entropy, which never holds whole logits.

Shapes: B rows, L tokens, n tokens with a loss, K tokens kept by the teacher, V vocabulary.
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any

import numpy as np
import torch
from step_shapes import StreamRows
from torch import Tensor
from torch.nn import functional

from raft_ray.distill.losses import front_loaded
from raft_ray.models.head import Pair

TEMPERATURE = 1.5
PACKED_ATTENTION = "packed_rows"


def padded_losses(model: Any, part: StreamRows, rows: Sequence[int]) -> Iterator[Tensor]:
    """Yields the weighted cross-entropy and KL of some rows of a stream. Each has its own forward pass."""

    def logits_nV(pairs: list[Pair]) -> Tensor:
        ids, mask = _left_padded([prompt + continuation[:-1] for prompt, continuation in pairs], model.device)
        lengths = torch.tensor([len(continuation) for _, continuation in pairs], device=model.device)
        kept = max(len(continuation) for _, continuation in pairs)
        positions = (mask.cumsum(-1) - 1).clamp(min=0)
        output = model(ids, attention_mask=mask, position_ids=positions, logits_to_keep=kept, use_cache=False)
        logits: Tensor = output.logits[torch.arange(kept, 0, -1, device=model.device) <= lengths[:, None]]
        return logits

    if part.stream.cross_entropy:
        pairs = _answers(part, rows)
        nats = functional.cross_entropy(logits_nV(pairs).float(), _labels(pairs, model.device), reduction="none")
        yield part.stream.cross_entropy * (nats * _weights(part, pairs, model.device)).sum()
    if part.samples:
        yield _kl(part, rows, logits_nV(_responses(part, rows)))


def packed_losses(model: Any, part: StreamRows, rows: Sequence[int]) -> Iterator[Tensor]:
    """Yields the same losses for a model after `pack_rows`. The cross-entropy is TRL's mean over all tokens."""
    from liger_kernel.transformers.functional import liger_fused_linear_cross_entropy

    def hidden_nD(pairs: list[Pair]) -> Tensor:
        sequences = [prompt + continuation[:-1] for prompt, continuation in pairs]
        ends = list(accumulate(map(len, sequences)))
        ids = torch.tensor([[token for each in sequences for token in each]], device=model.device)
        positions = torch.cat([torch.arange(len(each)) for each in sequences])[None].to(model.device)
        offsets = torch.tensor([0, *ends], dtype=torch.int32, device=model.device)
        rows = {"offsets": offsets, "longest": max(map(len, sequences))}
        output = model.get_decoder()(input_ids=ids, position_ids=positions, use_cache=False, **rows)
        wanted = [
            torch.arange(end - len(continuation), end) for end, (_, continuation) in zip(ends, pairs, strict=True)
        ]
        hidden: Tensor = output.last_hidden_state[0, torch.cat(wanted).to(model.device)]
        return hidden

    pairs = _answers(part, rows)
    mean = liger_fused_linear_cross_entropy(hidden_nD(pairs), model.lm_head.weight, _labels(pairs, model.device))
    yield mean * len(rows) / len(part.rows)
    yield _kl(part, rows, model.lm_head(hidden_nD(_responses(part, rows))))


def pack_rows(model: Any) -> None:
    """Gives a model on a GPU Liger's kernels, and FlashAttention over rows that follow each other without padding."""
    from liger_kernel.transformers import _apply_liger_kernel_to_instance
    from torch.nn.attention.varlen import varlen_attn
    from transformers import AttentionInterface

    def attend(_: Any, *tensors: Tensor, offsets: Tensor, longest: int, scaling: float, **options: Any) -> Any:
        query, key, value = (each.squeeze(0).transpose(0, 1).bfloat16() for each in tensors[:3])
        sizes = offsets, offsets, longest, longest
        attended: Any = varlen_attn(query, key, value, *sizes, scale=scaling, window_size=(-1, 0), enable_gqa=True)
        return attended[None], None

    AttentionInterface.register(PACKED_ATTENTION, attend)
    model.set_attn_implementation(PACKED_ATTENTION)
    _apply_liger_kernel_to_instance(model, cross_entropy=False, fused_linear_cross_entropy=False)


@torch.inference_mode()
def teacher_pass(model: Any, part: StreamRows, rows: Sequence[int], kept: int) -> None:
    """Computes the top `kept` log-probabilities of some rows' responses, and copies them to the host."""
    responses = [part.samples[row].trajectory.token_ids.tolist() for row in rows]
    sequences = [part.rows[row].teacher_prompt + each[:-1] for row, each in zip(rows, responses, strict=True)]
    ids, mask = _left_padded(sequences, model.device)
    logits = model(ids, attention_mask=mask, logits_to_keep=max(map(len, responses)), use_cache=False).logits
    top = logits.float().log_softmax(-1).topk(kept)
    top.indices.int().cpu(), top.values.half().cpu()


def _answers(part: StreamRows, rows: Sequence[int]) -> list[Pair]:
    return [(part.rows[row].prompt, part.rows[row].answer) for row in rows]


def _responses(part: StreamRows, rows: Sequence[int]) -> list[Pair]:
    return [(part.rows[row].prompt, part.samples[row].trajectory.token_ids.tolist()) for row in rows]


def _labels(pairs: list[Pair], device: torch.device) -> Tensor:
    return torch.tensor([token for _, continuation in pairs for token in continuation], device=device)


def _weights(part: StreamRows, pairs: list[Pair], device: torch.device) -> Tensor:
    """Returns the weights [n] of a mean over each row's tokens, and then over the stream's rows."""
    rows = [np.array(front_loaded(len(each), part.stream.front_load)) / len(each) for _, each in pairs]
    return torch.from_numpy(np.concatenate(rows) / len(part.rows)).float().to(device)


def _kl(part: StreamRows, rows: Sequence[int], logits_nV: Tensor) -> Tensor:
    """Returns the top-K KL with the stream's weight, or with a λ of 1."""
    samples, device = [part.samples[row] for row in rows], logits_nV.device
    ids_nK = torch.from_numpy(np.concatenate([each.teacher_ids for each in samples])).to(device).long()
    teacher_nK = torch.from_numpy(np.concatenate([each.teacher_logprobs for each in samples])).to(device)
    log_q, log_p = ((each.float() / TEMPERATURE).log_softmax(-1) for each in (teacher_nK, logits_nV.gather(-1, ids_nK)))
    kl_n = (log_q.exp() * (log_q - log_p)).sum(-1)
    weight = 1.0 if part.stream.balanced else part.stream.kl
    return weight * TEMPERATURE**2 * (kl_n * _weights(part, _responses(part, rows), device)).sum()


def _left_padded(sequences: list[list[int]], device: torch.device) -> tuple[Tensor, Tensor]:
    """Returns the ids and the attention mask, [B, L]. No sequence has the token 0."""
    width = max(map(len, sequences))
    ids = torch.tensor([[0] * (width - len(each)) + each for each in sequences], device=device)
    return ids, (ids > 0).long()
