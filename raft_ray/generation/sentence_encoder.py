"""Embeds short messages with a small sentence encoder, which tells their meanings apart better than static vectors.

The models are those of sentence-transformers, read with transformers alone: that package brings scikit-learn, which
transformers would then import in every process of a run.

Shapes: B texts, L tokens, D dimensions.
"""

from collections.abc import Sequence
from functools import cache, partial
from itertools import batched
from typing import Any

import numpy as np
import numpy.typing as npt

from raft_ray.compat.notices import warn_once
from raft_ray.errors import first_line
from raft_ray.generation.embed import WORDLLAMA, Embed, make_embedder
from raft_ray.models.library_notices import without_progress_bars
from raft_ray.models.small_models import computed, forward, placed
from raft_ray.system.hub import fetch

ENGLISH_ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
MULTILINGUAL_ENCODER = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
MAX_TOKENS = 128
"""Both models were trained on texts of up to this length. A row's topic stands at its beginning."""
BATCH = 64


@cache
def message_embedder(embedder: str, *, english: bool) -> Embed:
    """Returns the embedder for messages about a table: `refine.embedder` if the user has named one, or else MiniLM.

    If MiniLM cannot be downloaded, the run says so and takes the static vectors.
    """
    if embedder != WORDLLAMA:
        return make_embedder(embedder)
    name = ENGLISH_ENCODER if english else MULTILINGUAL_ENCODER
    try:
        _load_encoder(name)
    except Exception as error:  # The hub's client and a damaged folder can raise anything.
        warn_once(
            f"{name} cannot be loaded ({first_line(error)}), so the weaker {WORDLLAMA} matches messages with rows; "
            "download it, or name a folder in refine.embedder"
        )
        return make_embedder(WORDLLAMA)
    return partial(_embed, name)


def encoder_folder(name: str) -> str:
    """Returns the folder of an encoder, which is downloaded if necessary. Raises what the hub's client raises."""
    return fetch(name, (".json", ".safetensors", ".txt"), lambda done, total: None)


def _embed(name: str, texts: list[str]) -> npt.NDArray[np.float32]:
    by_length = sorted(set(texts), key=lambda text: (len(text), text))
    vectors = dict(zip(by_length, computed(partial(_mean_pooled, name), by_length), strict=True))
    return np.stack([vectors[text] for text in texts])


def _mean_pooled(name: str, texts: Sequence[str]) -> list[np.ndarray]:
    """Embeds each text as the mean of an encoder's last hidden states."""
    tokenizer, model = _load_encoder(name)
    vectors: list[np.ndarray] = []
    for batch in batched(texts, BATCH, strict=False):
        inputs = tokenizer(list(batch), padding=True, truncation=True, max_length=MAX_TOKENS, return_tensors="pt")
        hidden_BLD = forward(model, inputs).last_hidden_state
        mask_BL1 = inputs["attention_mask"][..., None]
        vectors.extend(((hidden_BLD * mask_BL1).sum(1) / mask_BL1.sum(1)).cpu().numpy())
    return vectors


@cache
def _load_encoder(name: str) -> tuple[Any, Any]:
    from transformers import AutoModel, AutoTokenizer

    folder = encoder_folder(name)
    with without_progress_bars():
        return AutoTokenizer.from_pretrained(folder), placed(AutoModel.from_pretrained(folder, use_safetensors=True))
