"""Finds the built-in model that a run of the first release was trained from, and that run's thinking mode."""

from pathlib import Path
from typing import Any

from raft_ray.errors import ModelError
from raft_ray.storage.files import cached_models

EMBEDDED = "embedded:smollm2-135m-instruct"
PUBLISHED = "HuggingFaceTB/SmolLM2-135M-Instruct"


def embedded_folder() -> Path:
    """Returns the cache folder of the SmolLM2-135M-Instruct model that the first release converted from a 4-bit file.

    Raises `ModelError` if it is gone.
    """
    folder = cached_models() / "SmolLM2-135M-Instruct"
    if not folder.is_dir():
        raise ModelError(
            f"model.path={EMBEDDED}: its copy in {folder} is gone, and {PUBLISHED} has other weights; put that folder "
            "back, or start a new run with --run-dir"
        )
    return folder


def thinks_by_default(tokenizer: Any) -> bool:
    """Returns whether a publisher's chat template lets the model think when nothing is said about it."""

    def rendered(**switches: bool) -> str:
        chat = [{"role": "user", "content": "Hello"}]
        return str(tokenizer.apply_chat_template(chat, tokenize=False, add_generation_prompt=True, **switches))

    return rendered() != rendered(enable_thinking=False, thinking=False) or rendered().rstrip().endswith("<think>")
