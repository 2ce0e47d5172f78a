"""How far a fine-tuned model has moved from its base: in what it would say next (drift), and in its weights.

Drift is `KL(p_base ‖ p_tuned)` in nats, averaged over all tokens of the base's greedy answers to general prompts, the
same at each answer's first token, and the share of tokens where both put the same token first. Zero for an unchanged
model. The first token tells what the mean hides: a model that begins everything in one way goes on as the base does
once the base has begun. It reads token ids only.

The body computes in the model's own dtype, and the head and softmax in float32, since a bfloat16 head would add noise
of the size of a small drift.

Shapes: n response positions, D hidden size.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from safetensors import safe_open

from raft_ray.errors import ModelError
from raft_ray.models.architectures import LAYER
from raft_ray.models.head import Head, Pair, response_hidden
from raft_ray.models.output_measures import TRAIN_AGAIN, Drift, drift_between
from raft_ray.models.prefix_tree import predicting_hidden, tree_depth, tree_groups
from raft_ray.models.weight_files import matched_files, ties_head, unused_tensors, weight_files
from raft_ray.storage.user_cache import reused_arrays

if TYPE_CHECKING:
    from transformers import PreTrainedModel

_EMBEDDING = re.compile(r"(?:embed_tokens|wte|word_embeddings|tok_embeddings|embed_in|backbone\.embeddings)\.weight$")
_PART = 2**18
"""The number of weights converted to float64 at once. A large model's embeddings would take tens of gigabytes."""


class DriftReference:
    """Caches the base model's outputs, to measure the KL divergence of any number of tuned models from it.

    It keeps the base's output head and its hidden states at the response positions, but not the model.

    Args:
        sequences: `(prompt_ids, response_ids)` of the base's answers. Prompts must not be empty; empty answers are
            skipped.
        tokens: the limit of padded tokens per forward pass.
        identity: the base model's `output_identity`. With it, the hidden states are kept in the user's cache.

    Raises:
        ValueError: if there is no response token.
    """

    def __init__(
        self, base_model: PreTrainedModel, sequences: Sequence[Pair], *, tokens: int = 4096, identity: Any = None
    ) -> None:
        self.sequences = [pair for pair in sequences if pair[1]]
        if not self.sequences:
            raise ValueError("drift needs at least one response token")
        self.tokens = tokens
        self.head = Head.of(base_model).in_float32()

        def compute() -> dict[str, np.ndarray]:
            return {"hidden": self._hidden(base_model).float().cpu().numpy()}

        arrays = compute() if identity is None else reused_arrays(["drift", identity, tokens, self.sequences], compute)
        self.hidden_nD = torch.tensor(arrays["hidden"], device=self.head.weight.device)

    @torch.inference_mode()
    def _hidden(self, model: PreTrainedModel) -> torch.Tensor:
        """Returns the hidden states [n, D] that predict the responses, read as prefix trees if the model can."""
        lengths = [len(prompt) + len(response) for prompt, response in self.sequences]
        if max(lengths) > tree_depth(model):
            return response_hidden(model, self.sequences, tokens=self.tokens)
        found: dict[int, torch.Tensor] = {}
        for group in tree_groups([list(prompt) for prompt, _ in self.sequences], lengths, self.tokens):
            pairs = [self.sequences[index] for index in group]
            parts = predicting_hidden(model, pairs).split([len(response) for _, response in pairs])
            found |= zip(group, parts, strict=True)
        return torch.cat([found[index] for index in range(len(lengths))])

    def unchanged(self) -> Drift:
        """Returns the result of comparing the base model with itself (a KL of 0), without a forward pass."""
        return Drift(0.0, 0.0, 1.0, len(self.hidden_nD), len(self.sequences))

    def compare(self, tuned_model: PreTrainedModel, *, chunk_size: int = 256) -> Drift:
        """Returns KL(base ‖ tuned) and the top-1 agreement of `tuned_model` on the base model's cached answers.

        The models must share a vocabulary. Logits are computed for `chunk_size` positions at once. Raises `ModelError`
        if the tuned model's are not finite.
        """
        head = Head.of(tuned_model).in_float32()
        tuned_nD = self._hidden(tuned_model)
        lengths = [len(response) for _, response in self.sequences]
        return drift_between(self.head, self.hidden_nD, head, tuned_nD, lengths, chunk_size=chunk_size)


def weight_distance(base_folder: str, tuned_folder: str) -> dict[str, Any]:
    """Computes the relative L2 distance between two models' weights, in total and per layer.

    The distance is `‖W - W0‖₂ / ‖W0‖₂`, where W is a layer's parameters one after the other, in float64, read tensor by
    tensor. Returns `{"total": over all parameters, "layers": {"0": ..., "embed": ..., "other": ...}}`; `other` holds
    the final norm and an untied head. Tied embeddings count once, also where one of the folders stores the head as
    well; what no text passes, such as a vision tower, does not count. Raises `ModelError` where names or shapes differ,
    a weight is not finite, or a folder has no readable safetensors file.
    """
    base, tuned = matched_files(base_folder, tuned_folder)
    origins = {name: name for name in sorted(base.keys() - unused_tensors(base_folder, base))}
    if not ties_head(tuned_folder):  # A head that the training has untied began as the embeddings.
        tuned = weight_files(tuned_folder)
        heads = tuned.keys() - base.keys() - unused_tensors(base_folder, tuned)
        origins |= zip(heads, filter(_EMBEDDING.search, list(origins)), strict=False)
    moved: defaultdict[str, float] = defaultdict(float)
    size: defaultdict[str, float] = defaultdict(float)
    with torch.inference_mode():
        for name, origin in origins.items():
            with safe_open(base[origin], framework="pt") as first, safe_open(tuned[name], framework="pt") as second:
                old, new = first.get_tensor(origin), second.get_tensor(name)
            if old.shape != new.shape:
                raise ModelError(f"{tuned_folder}: {name} is {tuple(new.shape)}, in {base_folder} {tuple(old.shape)}")
            if not old.is_floating_point():
                continue
            number = re.search(LAYER, name)
            layer = number[1] if number else "embed" if _EMBEDDING.search(name) else "other"
            for before, after in zip(old.flatten().split(_PART), new.flatten().split(_PART), strict=True):
                change, weight = after.double() - before, before.double()
                moved[layer] += float(change @ change)
                size[layer] += float(weight @ weight)
    if not math.isfinite(sum(moved.values())):
        raise ModelError(f"{tuned_folder}: its weights are not finite numbers; {TRAIN_AGAIN}")
    order = sorted(size, key=lambda layer: (not layer.isdigit(), int(layer) if layer.isdigit() else 0, layer))
    return {
        "total": _ratio(sum(moved.values()), sum(size.values())),
        "layers": {layer: _ratio(moved[layer], size[layer]) for layer in order},
    }


def _ratio(moved: float, size: float) -> float:
    """Returns the relative L2 distance of tuned weights from the base's weights, `sqrt(moved / size)`.

    `moved` is the sum of squared changes, and `size` the sum of squared base weights. An all-zero layer gives 0 if it
    is unchanged, and otherwise infinity.
    """
    return math.sqrt(moved / size) if size else (math.inf if moved else 0.0)
