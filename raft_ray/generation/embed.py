"""Sentence embeddings φ (the static vectors that a package ships, or any sentence-transformers model), and the filter
on their cosine: does a rewrite still mean what the gold answer means?

Long texts are never truncated. The libraries are imported when an embedder is made.
"""

import logging
import math
import os
from collections.abc import Callable
from functools import cache

import numpy as np
import numpy.typing as npt

from raft_ray.errors import ConfigError, first_line
from raft_ray.storage.files import home
from raft_ray.system.hub import ask_hub, split_revision

WORDLLAMA = "wordllama"

# Cosines of parallel vectors come out a few ulp below 1; rounding keeps τ=1 meaning "the same direction".
_DECIMALS = 12
_SPARE = 2  # Spare tokens per window: one that starts inside a word may tokenize to more tokens.


Embed = Callable[[list[str]], npt.NDArray[np.float32]]
"""Turns at least one text into vectors `[N, d]`; that of an empty one may be zero."""


def make_embedder(name: str) -> Embed:
    """The embedder that `refine.embedder` names: `wordllama`, or a sentence-transformers name or folder. Raises
    `ConfigError` where the package is missing or the model cannot be loaded."""
    return _word_llama() if name == WORDLLAMA else _SentenceTransformer(name)


@cache
def _word_llama() -> Embed:
    """Loads WordLlama, and returns a function that embeds texts as averaged static 256-dimensional word vectors.

    The 16 MB of vectors ship with the package `wordllama`, so no network is needed.
    """
    log = logging.getLogger()
    level, handlers = log.level, log.handlers[:]
    try:
        import wordllama
    except ImportError as error:
        raise ConfigError(
            f"refine.embedder={WORDLLAMA}: cannot be imported ({error}); pip install wordllama toml"
        ) from error
    # Importing the package makes the root logger verbose, which would log every hub request.
    log.setLevel(level)
    log.handlers[:] = handlers
    # By itself the package looks for its tokenizer under a wrong folder name, then downloads it.
    model = wordllama.WordLlama.load(cache_dir=os.path.dirname(wordllama.__file__), disable_download=True)
    # It pads a batch to the longest text, 2 KiB per token.
    return lambda texts: np.asarray(model.embed(texts, batch_size=1), dtype=np.float32)


class _SentenceTransformer:
    """A sentence-transformers model, by hub name or folder. It leaves out what comes after its limit of tokens, so a
    longer text is embedded as the mean of its windows' vectors, weighted by their lengths."""

    def __init__(self, name: str) -> None:
        fix = f"pip install 'sentence-transformers>=6', or set refine.embedder={WORDLLAMA}"
        try:
            import sentence_transformers
        except ImportError as error:
            raise ConfigError(f"refine.embedder={name}: needs the package sentence-transformers; {fix}") from error
        if int((found := sentence_transformers.__version__).partition(".")[0]) < 6:
            raise ConfigError(f"refine.embedder={name}: sentence-transformers {found} runs code of folders; {fix}")
        named, revision = split_revision(name)
        if not (folder := home(named)).is_dir():
            ask_hub()
        self._limit: int | None = None
        try:
            # By itself it takes memory of the first GPU in sight, in the driver for as long as that lives.
            self._model = sentence_transformers.SentenceTransformer(str(folder), revision=revision, device="cpu")
            limit, tokenizer = self._model.max_seq_length, self._model.tokenizer
            if limit not in (None, math.inf):  # Static embeddings have no limit, and another kind of tokenizer.
                instruction = self._model.prompts.get(self._model.default_prompt_name or "", "")
                own = tokenizer.num_special_tokens_to_add() + len(tokenizer.tokenize(instruction))
                self._limit = max(1, int(limit) - own - _SPARE)
            self(["A text."])  # Fails early for models that are not embedders, or whose tokenizer has no offsets.
        except Exception as error:  # The hub's client, and a damaged or foreign folder, raise anything.
            what = f"no such model could be loaded; name one of sentence-transformers, or {WORDLLAMA}"
            raise ConfigError(f"refine.embedder={name}: {what} ({first_line(error)})") from error

    def __call__(self, texts: list[str]) -> npt.NDArray[np.float32]:
        windows = [self._windows(text) for text in texts]
        pieces = [piece for some in windows for piece, _ in some]
        vectors = self._model.encode(pieces, convert_to_numpy=True, show_progress_bar=False)
        parts = np.split(vectors, np.cumsum([len(some) for some in windows])[:-1])
        means = [
            np.average(part, axis=0, weights=[tokens for _, tokens in some])
            for part, some in zip(parts, windows, strict=True)
        ]
        return np.asarray(means, dtype=np.float32)

    def _windows(self, text: str) -> list[tuple[str, int]]:
        """Splits `text` into windows that fit the model and overlap by a quarter, each with its token count."""
        if self._limit is None:
            return [(text, 1)]
        encoded = self._model.tokenizer(
            text,
            add_special_tokens=False,
            truncation=True,
            max_length=self._limit,
            stride=self._limit // 4,
            return_overflowing_tokens=True,
            return_offsets_mapping=True,
        )
        places = encoded["offset_mapping"]
        return [(text[own[0][0] : own[-1][1]], len(own)) for own in places] if len(places) > 1 else [(text, 1)]


def semantic_filter(
    gold: npt.ArrayLike, rewrite: npt.ArrayLike, tau: float
) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.bool_]]:
    """Accepts the rewrites whose cosine similarity to the gold answer, `s = cos(φ(y), φ(ỹ))`, is at least τ (Eqs. 2-3).

    Args:
        gold, rewrite: the embeddings φ(y) and φ(ỹ), [N, d].

    Returns:
        The similarities, [N] float64 in [-1, 1] and 0 if either vector is zero, and the accepted rows, [N] bool.

    Raises:
        ValueError: if the shapes differ or are not [N, d], an embedding is not finite, or τ is NaN.

    Example:
        >>> semantic_filter([[1, 0], [1, 0]], [[4, 3], [3, 4]], tau=0.8)
        (array([0.8, 0.6]), array([ True, False]))
    """
    if np.isnan(tau):
        raise ValueError("tau must be a number, got NaN")
    gold_ND = np.asarray(gold, dtype=np.float64)
    rewrite_ND = np.asarray(rewrite, dtype=np.float64)
    if gold_ND.ndim != 2 or gold_ND.shape != rewrite_ND.shape:
        raise ValueError(f"embeddings must both be [N, d], got {list(gold_ND.shape)} and {list(rewrite_ND.shape)}")
    if not (np.isfinite(gold_ND).all() and np.isfinite(rewrite_ND).all()):
        raise ValueError("embeddings must be finite, got NaN or infinity")
    cosine_N = np.einsum("nd,nd->n", _unit(gold_ND), _unit(rewrite_ND))
    similarity_N = np.clip(np.round(cosine_N, _DECIMALS), -1.0, 1.0)
    return similarity_N, similarity_N >= tau


def _unit(vectors_ND: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    """Rows scaled to length 1; zero rows stay zero."""
    length_N1 = np.hypot.reduce(vectors_ND, axis=1, keepdims=True)  # Squares could overflow, or vanish.
    return np.divide(vectors_ND, length_N1, out=np.zeros_like(vectors_ND), where=length_N1 > 0)


def unit_vectors(embed: Embed, texts: list[str]) -> np.ndarray:
    """Returns the texts' embeddings at length 1, [N, D], so that their products are cosines."""
    vectors_ND = embed(texts)
    return np.asarray(vectors_ND / np.linalg.norm(vectors_ND, axis=1, keepdims=True).clip(1e-12))
