"""Checks that vLLM can serve a model, before a vLLM engine starts."""

import re
import subprocess
import sys
from importlib.metadata import version

from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.errors import ModelError


def check_packages(name: str, model: ModelConfig) -> None:
    """Raises `ModelError` if vLLM's code for a multimodal model needs a package that is not installed.

    Such code imports more than text generation needs, and vLLM's own error does not name the package.
    """
    config = models.load_config(name, model)
    if config.get_text_config() is not config:
        check_imports(name, model)


def check_imports(name: str, model: ModelConfig) -> None:
    """Raises `ModelError` if vLLM's code for any model needs a package that is not installed. It takes seconds."""
    architecture = models.load_config(name, model).architectures[0]
    # In a process of its own: vLLM takes seconds to import, and memory.
    code = f"from vllm import ModelRegistry; ModelRegistry.models[{architecture!r}].load_model_cls()"
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr
    if missing := re.search(r"^ModuleNotFoundError: No module named '(?!vllm)(\w+)", said, re.MULTILINE):
        raise ModelError(
            f"model.path={name}: vLLM's {architecture} needs the package {missing[1]}, which is not installed; pip "
            f"install {missing[1]} torch=={version('torch')} --extra-index-url https://download.pytorch.org/whl/cpu"
        )
