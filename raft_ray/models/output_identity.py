"""Identifies what a loaded model computes, so that its outputs can be kept in the user's cache."""

from importlib.metadata import version
from typing import Any

import torch

from raft_ray.models.locations import model_identity


def output_identity(model: Any, folder: str) -> list[Any]:
    """Returns a cache key for the outputs of `model`, which was loaded from `folder`.

    It covers the weights, the config, the precision, the kind of device, the threads and the libraries' versions.
    """
    arithmetic = [str(model.dtype), model.device.type, torch.get_num_threads()]
    return [
        model_identity(folder),
        model.config.to_json_string(),
        arithmetic,
        torch.__version__,
        version("transformers"),
    ]
