"""What vLLM supports of a model, asked before an engine starts."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib.metadata import version

from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.errors import ModelError


def check_packages(name: str, model: ModelConfig) -> None:
    """Refuse a model for whose engine a package is missing: code of those that also see or hear imports more than text
    needs, and vLLM says no more than that it failed. Raises `ModelError`."""
    config = models.load_config(name, model)
    if config.get_text_config() is config:
        return
    architecture = config.architectures[0]
    # In a process of its own: vLLM takes seconds to import, and memory.
    code = f"from vllm import ModelRegistry; ModelRegistry.models[{architecture!r}].load_model_cls()"
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr
    if missing := re.search(r"^ModuleNotFoundError: No module named '(?!vllm)(\w+)", said, re.MULTILINE):
        raise ModelError(
            f"model.path={name}: vLLM's {architecture} needs the package {missing[1]}, which is not installed; pip "
            f"install {missing[1]} torch=={version('torch')} --extra-index-url https://download.pytorch.org/whl/cpu"
        )
