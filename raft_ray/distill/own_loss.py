"""Calls the user's own loss on answer tokens, which `distill.loss` names by import path."""

import torch
from torch import Tensor

from raft_ray.config.import_paths import import_function
from raft_ray.errors import ConfigError, first_line


def own_token_losses(path: str, logits_nV: Tensor, labels_n: Tensor) -> Tensor:
    """Returns the losses [n] that the function at `path` gives to n answer tokens.

    Raises:
        ConfigError: if the function fails, or does not return a differentiable loss for each token.
    """
    function = import_function(path, "distill.loss")
    contract = "it must take logits [n, V] and labels [n], and return a loss [n] that has a gradient"
    try:
        losses_n = function(logits_nV, labels_n)
    except torch.OutOfMemoryError:  # The step is repeated in smaller pieces.
        raise
    except Exception as error:
        failure = f"{type(error).__name__}: {first_line(error)}"
        raise ConfigError(f"distill.loss={path}: failed with {failure}; {contract}") from error
    if not isinstance(losses_n, Tensor) or losses_n.shape != labels_n.shape:
        found = f"the shape {list(losses_n.shape)}" if isinstance(losses_n, Tensor) else type(losses_n).__name__
        raise ConfigError(f"distill.loss={path}: returned {found} for {len(labels_n)} tokens; {contract}")
    if logits_nV.requires_grad and not losses_n.requires_grad:
        raise ConfigError(f"distill.loss={path}: returned a loss without a gradient; {contract}")
    return losses_n
