"""Times a forward pass of a model's architecture on this machine's CPU, without reading or holding its weights.

The time of a pass does not depend on the weights' values. So all of them are views of one tensor, which is as large as
the largest matrix, and a 3B model is timed in 100 MB.
"""

import logging
import time
from typing import Any

import torch
from torch import Tensor, nn

from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.models.head import last_hidden

TOKENS = 256
PASS_OPERATIONS = 2e11
"""A large model reads fewer tokens, so that a pass has about this many operations."""
MIN_TOKENS = 48
MAX_ELEMENTS = 2**27
"""A model with a larger tensor, such as packed experts, is not timed."""
PASSES = 4
SECONDS = 2.0
"""No further pass begins after this time."""


def pass_rate(folder: str, config: ModelConfig) -> float | None:
    """Returns the operations per second of the fastest of a few passes, or None if the model cannot be timed.

    A token counts two operations for each parameter outside the embeddings.
    """
    model = models.empty_model(folder, config).eval()
    tables = {id(each.weight) for each in (model.get_input_embeddings(), model.get_output_embeddings())}
    sizes = [each.numel() for each in model.parameters() if id(each) not in tables]
    if max(sizes) > MAX_ELEMENTS:
        return None
    _share_weights(model, tables, torch.full((max(sizes),), 0.01, dtype=model.dtype))
    tokens = max(MIN_TOKENS, min(TOKENS, int(PASS_OPERATIONS / (2 * sum(sizes)))))
    times: list[float] = []
    try:
        while len(times) < PASSES and sum(times) < SECONDS:
            start = time.perf_counter()
            with torch.inference_mode():
                last_hidden(model, torch.zeros(1, tokens, dtype=torch.long))
            times.append(time.perf_counter() - start)
    except Exception as error:  # A model's own code may do anything with weights that it does not expect.
        logging.info("%s: a pass cannot be timed: %s", folder, error)
        return None
    return 2 * sum(sizes) * tokens / min(times)


def _share_weights(model: Any, tables: set[int], values: Tensor) -> None:
    """Gives a model on the meta device views of `values` as weights. The embeddings in `tables` repeat one row."""
    for module in model.modules():
        for name, weight in list(module.named_parameters(recurse=False)):
            if id(weight) in tables:
                view = values[: weight.shape[-1]].expand(weight.shape)
            else:
                view = values[: weight.numel()].view(weight.shape).to(weight.dtype)
            setattr(module, name, nn.Parameter(view, requires_grad=False))
        for name, buffer in list(module.named_buffers(recurse=False)):
            setattr(module, name, torch.ones(buffer.shape, dtype=buffer.dtype))
