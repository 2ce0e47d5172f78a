"""Computes last hidden states, and from them logits: `softcap(scale · (hidden @ weight.T + bias))`.

The losses, the teacher and the evaluation make logits a few positions at a time, never a [batch, tokens, vocabulary]
tensor, so they cannot call the model's own forward. This is the one place that knows how a model makes its logits, and
`check_head` compares it with that forward: an architecture that does something else is refused.

Shapes: n positions of all rows in one list, B rows, L tokens, D hidden size, V vocabulary.
"""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.utils.rnn import pad_sequence

from raft_ray.errors import ModelError
from raft_ray.models.architectures import LOGIT_FACTORS, MULTIPLIED, SOFT_CAPS

Pair = tuple[list[int], list[int]]
"""Prompt ids and response ids."""


@dataclass(frozen=True)
class Head:
    """A model's output head, which maps hidden states to logits. It shares its tensors with the model."""

    weight: Tensor
    """The output embedding matrix, [V, D]."""
    bias: Tensor | None = None
    """The bias of the logits, [V]."""
    scale: float = 1.0
    softcap: float | None = None

    @classmethod
    def of(cls, model: Any) -> Head:
        """The head of a transformers causal model. Raises `ModelError` for a model without one."""
        layer = model.get_output_embeddings()
        if layer is None or getattr(layer, "weight", None) is None:
            raise ModelError(f"{type(model).__name__}: it has no output head; raft-ray trains causal language models")
        text = model.config.get_text_config()
        scale = 1.0
        for key, power in LOGIT_FACTORS.items():
            scale *= float(getattr(text, key, None) or 1.0) ** (1 if text.model_type in MULTIPLIED else power)
        caps = [cap for key in SOFT_CAPS if (cap := getattr(text, key, None))]
        return cls(layer.weight, getattr(layer, "bias", None), scale, float(caps[0]) if caps else None)

    def in_float32(self) -> Head:
        """Returns the head detached and in float32, for measurements that bfloat16 rounding would distort."""
        bias = None if self.bias is None else self.bias.detach().float()
        return replace(self, weight=self.weight.detach().float(), bias=bias)

    @property
    def rows(self) -> int:
        """The vocabulary size V."""
        return self.weight.shape[0]

    def logits(self, hidden: Tensor) -> Tensor:
        """Maps hidden states [n, D] to float32 logits [n, V]. The matrix product uses the weight's dtype."""
        return self.scaled(nn.functional.linear(hidden.to(self.weight.dtype), self.weight, self.bias))

    def scaled(self, products: Tensor) -> Tensor:
        """Converts the output projection's raw values to float32 logits, applying the model's scale and soft cap."""
        logits = products.float()
        logits = logits if self.scale == 1 else logits * self.scale
        return logits if self.softcap is None else self.softcap * torch.tanh(logits / self.softcap)


def decoder_of(model: Any) -> Any:
    """The part of a causal model that gives last hidden states."""
    found = model.get_decoder()
    # In some architectures, `get_decoder` returns the model itself or its causal text model.
    return found.model if found is model or hasattr(found, "lm_head") else found


def last_hidden(model: Any, ids_BL: Tensor, **given: Any) -> Tensor:
    """Returns a causal model's last hidden states, [B, L, D]. `given` holds extra model inputs, such as a mask."""
    _choose_kernels(ids_BL.device)
    return decoder_of(model)(input_ids=ids_BL, use_cache=False, **given).last_hidden_state


def _choose_kernels(device: torch.device) -> None:
    """Stops transformers from calling GPU-only kernels unless `device` is a GPU.

    If `fla`, `mamba_ssm` or `causal_conv1d` is installed, transformers uses its kernels on any device, except during
    export, so export is faked. The setting persists, since the backward pass may recompute the forward pass.
    """
    from transformers.integrations import hub_kernels

    vars(hub_kernels)["is_torchdynamo_exporting"] = lambda: device.type != "cuda"


@torch.inference_mode()
def probe(model: Any, tokens: int = 16) -> Tensor:
    """Runs a forward pass on dummy tokens to inspect the model, and returns the last hidden states, [1, L, D]."""
    ids = torch.arange(tokens, device=next(model.parameters()).device)
    return last_hidden(model, ids[None] % model.config.get_text_config().vocab_size)


def micro_batches(lengths: Sequence[int], tokens: int, *, padding: int = sys.maxsize) -> Iterator[list[int]]:
    """Groups sequence indices into micro-batches, longest sequences first.

    Args:
        tokens: the maximum tokens per batch, including padding. A longer sequence forms a batch of its own.
        padding: the maximum padding tokens per batch.
    """
    group: list[int] = []
    unpadded = 0
    for index in sorted(range(len(lengths)), key=lambda i: -lengths[i]):
        unpadded += lengths[index]
        if group and lengths[group[0]] * (len(group) + 1) > min(tokens, unpadded + padding):
            yield group
            group, unpadded = [], lengths[index]
        group.append(index)
    if group:
        yield group


def pad_right(sequences: Sequence[Sequence[int]]) -> Tensor:
    """Right-pads sequences with 0 to [B, L] int64. A causal model needs no mask: no real token attends to the
    padding.
    """
    return pad_sequence([torch.as_tensor(each, dtype=torch.long) for each in sequences], batch_first=True)


@torch.no_grad()
def response_hidden(model: Any, sequences: Sequence[Pair], *, tokens: int = sys.maxsize) -> Tensor:
    """Returns the last hidden states that predict each response token, [n, D], in the order of `sequences`.

    The model runs in its own dtype. For measurements, apply `Head.of(model).in_float32()` to the result, since a
    bfloat16 head would add noise as large as the measured effect.

    Args:
        tokens: the maximum tokens per forward pass, including padding. A pass has at least one sequence.
    """
    device = model.get_output_embeddings().weight.device
    parts: dict[int, Tensor] = {}
    for batch in micro_batches([len(prompt) + len(response) for prompt, response in sequences], tokens):
        ids_BL = pad_right([sequences[row][0] + sequences[row][1] for row in batch]).to(device)
        for hidden_LD, row in zip(last_hidden(model, ids_BL), batch, strict=True):
            prompt, response = sequences[row]
            # Position t predicts token t + 1.
            parts[row] = hidden_LD[len(prompt) - 1 : len(prompt) + len(response) - 1].clone()
    return torch.cat([parts[row] for row in range(len(sequences))])


@torch.inference_mode()
def check_head(model: Any) -> None:
    """Raises `ModelError` unless `Head` reproduces the model's own logits up to rounding."""
    head = Head.of(model)
    seeded = torch.Generator().manual_seed(0)
    ids = torch.randint(head.rows, (1, 16), generator=seeded).to(head.weight.device)
    ours = head.logits(last_hidden(model, ids)[0])  # First, since it chooses the kernels of both.
    own = model(input_ids=ids, use_cache=False).logits[0].float()
    # Allow 2 ULPs of the model's dtype, relative to each position's largest logit.
    allowed = 2 * torch.finfo(head.weight.dtype).eps * own.abs().amax(-1, keepdim=True).clamp(min=1e-3)
    if not own.isfinite().all():
        if head.weight.dtype is torch.float16:
            raise ModelError(f"{type(model).__name__}: its logits overflow float16; set model.dtype=float32")
        raise ModelError(f"{type(model).__name__}: its logits are not finite numbers; its weights are damaged")
    if own.shape != ours.shape or not ((own - ours).abs() <= allowed).all():
        ratio = float((own / ours)[ours != 0].median()) if own.shape == ours.shape else float("nan")
        raise ModelError(
            f"{type(model).__name__}: it changes its logits after the output head in a way that is not known here "
            f"(they are {ratio:.4g} times ours); models with a scale ({', '.join(LOGIT_FACTORS)}), a soft cap "
            f"({', '.join(SOFT_CAPS)}) or a bias can be trained"
        )
