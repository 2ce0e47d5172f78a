"""Hides the libraries' warnings about which a user of raft-ray has nothing to do."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

_NOTICES = {
    # Printed when peft imports bitsandbytes on a CPU with bfloat16. The kernel is for inference on 4-bit weights.
    "bitsandbytes.backends.cpu.ops": "Failed to load CPU gemm_4bit_forward",
    # SmolLM3's tokenizer asks for a clean-up that transformers rightly leaves out.
    "transformers.tokenization_utils_tokenizers": "Ignoring clean_up_tokenization_spaces",
}


@cache
def hide_notices() -> None:
    """Drops these warnings in this process from now on."""
    for logger in _NOTICES:
        logging.getLogger(logger).addFilter(_is_worth_showing)


def _is_worth_showing(record: logging.LogRecord) -> bool:
    return not str(record.msg).startswith(_NOTICES[record.name])


@contextmanager
def without_progress_bars() -> Iterator[None]:
    """Hides transformers' bars while a small model loads, since they would be drawn across the run's own."""
    from transformers.utils import logging as library

    had_bars = library.is_progress_bar_enabled()
    library.disable_progress_bar()
    try:
        yield
    finally:
        if had_bars:
            library.enable_progress_bar()
