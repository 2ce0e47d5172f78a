"""The built-in model, and the cache of models that every node makes for itself.

`random:tiny`, a two-layer model with its own tokenizer, is made on the spot for tests and smoke runs.
"""

import json
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from importlib.resources import files
from pathlib import Path

from filelock import FileLock

from raft_ray.compat.old_models import EMBEDDED, embedded_folder
from raft_ray.errors import ModelError
from raft_ray.models.weight_files import finish_weights
from raft_ray.storage.files import cached_models, writing

TINY = "random:tiny"
BUILT_IN = "random:"
"""The name prefix of built-in models."""

_TINY_TEMPLATE = (
    "{% for message in messages %}<|im_start|>{{ message['role'] }}\n{{ message['content'] }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
MERGED = "merged-"
"""The name prefix of cache folders that hold a base model merged with an adapter."""
_MONTH = 30 * 24 * 3600


def builtin_folder(path: str) -> str | None:
    """Returns the folder of a built-in model, creating it if needed, or None for any other model.

    Safe to call from several processes. Raises `ModelError` for an unknown `random:` name.
    """
    if path == EMBEDDED:
        return str(embedded_folder())
    if not path.startswith(BUILT_IN):
        return None
    if path != TINY:
        raise ModelError(f"model.path={path}: unknown built-in model; there is {TINY}")
    return cached("tiny", _write_tiny)


def cached(name: str, write: Callable[[Path], None]) -> str:
    """Returns the folder `name` in the model cache, calling `write` to create it if it is missing.

    The cache is `$RAFT_RAY_CACHE` or `~/.cache/raft-ray`. Creation is atomic and safe across processes. It also evicts
    merged models that have not been used for a month.

    Raises:
        RaftError: if the folder is missing and cannot be written.
    """
    folder = cached_models() / name
    if folder.exists():
        with suppress(OSError):  # The folder may be read-only, or another user's in a shared cache.
            os.utime(folder)
        return str(folder)
    with writing(folder):
        folder.parent.mkdir(parents=True, exist_ok=True)
        with FileLock(f"{folder}.lock"):
            if not folder.exists():
                _remove_unused(folder.parent)
                # transformers saves through accelerate, which imports DeepSpeed, which would warn that there is no GPU.
                os.environ.setdefault("DS_ACCELERATOR", "cpu")
                partial = folder.with_name(f"{name}.partial")
                shutil.rmtree(partial, ignore_errors=True)
                write(partial)
                finish_weights(partial)
                partial.rename(folder)
    return str(folder)


def _remove_unused(models: Path) -> None:
    """Deletes merged models that were not used for a month. Other folders are kept, since they may be the user's."""
    for folder in models.glob(f"{MERGED}{'[0-9a-f]' * 16}"):
        with suppress(OSError), FileLock(f"{folder}.lock", timeout=0):  # A locked model is in use.
            if time.time() - folder.stat().st_mtime > _MONTH:
                shutil.rmtree(folder.rename(f"{folder}.partial"))


def _write_tiny(folder: Path) -> None:
    """A two-layer Llama with random weights, and a byte-level tokenizer trained on the shipped prompts."""
    import torch
    from tokenizers import ByteLevelBPETokenizer, Tokenizer
    from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast
    from transformers.utils.logging import disable_progress_bar

    lines = files("raft_ray").joinpath("data", "general_prompts.jsonl").read_bytes().splitlines()
    prompts = (json.loads(line)["prompt"] for line in lines)
    disable_progress_bar()
    special = ["<|endoftext|>", "<|im_start|>", "<|im_end|>"]
    trained = ByteLevelBPETokenizer()
    trained.train_from_iterator(
        prompts, vocab_size=512, min_frequency=0, special_tokens=[*special], show_progress=False
    )
    tokenizer = Tokenizer.from_str(trained.to_str())
    fast = PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token="<|im_end|>", pad_token="<|endoftext|>")
    fast.chat_template = _TINY_TEMPLATE

    with torch.random.fork_rng():
        torch.manual_seed(0)
        model = LlamaForCausalLM(
            LlamaConfig(
                vocab_size=512,
                hidden_size=64,
                intermediate_size=128,
                num_hidden_layers=2,
                num_attention_heads=2,
                num_key_value_heads=1,
                head_dim=32,
                max_position_embeddings=512,
                tie_word_embeddings=True,
                bos_token_id=special.index("<|im_start|>"),
                eos_token_id=fast.eos_token_id,
                pad_token_id=fast.pad_token_id,
                initializer_range=0.2,
                dtype="float32",
            )
        )
    model.save_pretrained(folder)
    fast.save_pretrained(folder)
