"""Hides the libraries' warnings about which a user of raft-ray has nothing to do."""

from __future__ import annotations

import logging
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
