"""Finds the words of a text that answer a question, with an extractive model that was trained on SQuAD 2.0.

Unlike a language model, it can only point at the text, and it points at nothing if the text has no answer.

Shapes: B pairs, L tokens.
"""

from collections.abc import Sequence
from functools import cache, partial
from itertools import batched
from typing import Any, NamedTuple

import numpy as np

from raft_ray.errors import ModelError, first_line
from raft_ray.models.library_notices import without_progress_bars
from raft_ray.models.small_models import computed, forward, placed
from raft_ray.system.hub import fetch

ENGLISH_READER = "deepset/tinyroberta-squad2"
MAX_TOKENS = 512
MAX_SPAN_TOKENS = 60
BATCH_PAIRS = 16

type ReaderInput = tuple[str, str, Sequence[str]]
"""A question, a heading, and the sentences below that heading."""


class AnswerSpan(NamedTuple):
    """The words that answer a question."""

    sentence: int
    """The place of the sentence that has them."""
    text: str
    probability: float
    """The probability that the answer begins in that sentence."""


def reader_folder(name: str) -> str:
    """Returns the folder of a reader, which is downloaded if necessary. Raises `ModelError`."""
    try:
        return fetch(name, (".json", ".safetensors", ".txt"), lambda done, total: None)
    except Exception as error:  # The hub's client can raise anything.
        raise ModelError(f"{name} cannot be downloaded ({first_line(error)})") from error


class SpanReader:
    """The extractive model of the given name, in the process that `raft_ray.models.small_models` chooses."""

    def __init__(self, name: str) -> None:
        self._name = name

    def read(self, asked: Sequence[ReaderInput]) -> list[AnswerSpan]:
        """Returns the likeliest answer for each question. No answer is in a heading."""
        # Questions that were aimed at neighbouring sentences can come out the same, and are read once.
        inputs = [(question, heading, tuple(sentences)) for question, heading, sentences in asked]
        distinct = list(dict.fromkeys(inputs))
        spans = dict(zip(distinct, computed(partial(_read, self._name), distinct), strict=True))
        return [spans[each] for each in inputs]


@cache
def _load_reader(name: str) -> tuple[Any, Any]:
    import torch
    from transformers import AutoModelForQuestionAnswering, AutoTokenizer

    folder = reader_folder(name)
    with without_progress_bars():
        model = AutoModelForQuestionAnswering.from_pretrained(folder, dtype=torch.float32)
        return AutoTokenizer.from_pretrained(folder), placed(model)


def _read(name: str, asked: Sequence[ReaderInput]) -> list[AnswerSpan]:
    import torch

    tokenizer, model = _load_reader(name)
    texts = [" ".join([heading, *sentences]) for _, heading, sentences in asked]
    spans = {}
    for batch in batched(sorted(range(len(asked)), key=lambda place: len(texts[place])), BATCH_PAIRS, strict=False):
        inputs = tokenizer(
            [asked[place][0] for place in batch],
            [texts[place] for place in batch],
            padding=True,
            truncation=True,
            max_length=MAX_TOKENS,
            return_offsets_mapping=True,
            return_tensors="pt",
        )
        offsets_BL2 = inputs.pop("offset_mapping").numpy()
        output = forward(model, inputs)
        logits_B2L = torch.stack([output.start_logits, output.end_logits], dim=1).cpu()
        for row, place in enumerate(batch):
            _, heading, sentences = asked[place]
            starts = np.cumsum([len(part) + 1 for part in (heading, *sentences[:-1])])
            is_text_L = np.array([part == 1 for part in inputs.sequence_ids(row)])
            sentence_L = np.where(is_text_L, np.searchsorted(starts, offsets_BL2[row, :, 0], "right") - 1, -1)
            # The first token stands for "no answer".
            is_barred_L = torch.from_numpy((sentence_L < 0) & (np.arange(len(sentence_L)) > 0))
            start_L, end_L = logits_B2L[row].masked_fill(is_barred_L, -torch.inf).softmax(-1).numpy()
            spans[place] = _likeliest(start_L, end_L, sentence_L, offsets_BL2[row], texts[place])
    return [spans[place] for place in range(len(asked))]


def _likeliest(
    start_L: np.ndarray, end_L: np.ndarray, sentence_L: np.ndarray, offsets_L2: np.ndarray, text: str
) -> AnswerSpan:
    """Returns the likeliest span within the likeliest sentence. `sentence_L` is -1 outside the sentences."""
    in_sentences = np.bincount(sentence_L + 1, start_L, minlength=2)[1:]
    sentence = int(in_sentences.argmax())
    is_own_L = sentence_L == sentence
    spans_LL = np.tril(np.triu(np.outer(start_L * is_own_L, end_L * is_own_L)), MAX_SPAN_TOKENS)
    start, end = np.unravel_index(spans_LL.argmax(), spans_LL.shape)
    return AnswerSpan(sentence, text[offsets_L2[start, 0] : offsets_L2[end, 1]], float(in_sentences[sentence]))
