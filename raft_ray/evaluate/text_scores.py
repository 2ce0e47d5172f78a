"""Scores from 0 to 1 for tasks whose responses can be partly right, such as translations, summaries and lists.

`choose_text_score` picks the score that suits a table, and `score_responses` computes it. Right-or-wrong grades, which
alone are called accuracy, are in `raft_ray.evaluate.grading`.
"""

import os
import re
from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from functools import cache
from statistics import fmean
from types import SimpleNamespace
from typing import Any

from raft_ray.config import DEFAULT_NLI_MODEL
from raft_ray.config.score_names import TextScore
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.evaluate.subset import subset
from raft_ray.matching.item_lists import is_item_list, item_key, said_items, split_items
from raft_ray.matching.languages import likelihoods, may_be_english
from raft_ray.matching.normalise import Passage, count_words, token_keys, tokens
from raft_ray.matching.options import offered
from raft_ray.matching.sentences import statements
from raft_ray.models.entailment import nli_model

CHOICE_SAMPLE = 200
"""The number of rows from which a table's score is chosen."""
MAJORITY = 0.6
"""The share of a table's rows that must show a trait for the table to have it."""
MIN_LIST_SHARE = 0.25
"""The share of answers with several items in a table of lists. Many rows of such a table have a single item."""
MIN_DOCUMENT_WORDS = 40
"""The length from which an input may be a document to summarise."""
LONG_ANSWER_WORDS = 25
"""The length from which an answer of several statements is too long to be graded as only right or wrong."""

_ASKS_TO_REWRITE = re.compile(r"(?i)\b(?:translate|rewrite|rephrase|paraphrase|proofread)\b")
_ASKS_TO_SUMMARISE = re.compile(r"(?i)\b(?:summari[sz]e|tl;?dr)\b")
_CALCULATION = re.compile(r"\d\W* ?= ?\W?\d")


def choose_text_score(rows: Sequence[Row], *, can_entail: bool = True) -> TextScore | None:
    """Returns the score that suits a table's questions and answers, or `None` if accuracy suits it.

    | the answers are | score |
    |---|---|
    | labels, choices, terse facts, single English statements, sums, code or tool calls | `None` |
    | lists of short items | `set_f1` |
    | spans of the prompt | `token_f1` |
    | translations or rewrites of the prompt, or prose that the NLI model cannot read | `chrf` |
    | summaries of the prompt | `rouge_l` |
    | long English prose | `entailed` |

    Args:
        rows: the table, of which a fixed sample is read.
        can_entail: whether an NLI model is available.
    """
    rows = [rows[index] for index in subset(list(range(len(rows))), CHOICE_SAMPLE, 0)]
    answers = [row.answer for row in rows]
    if not rows or _most(bool(row.choices or offered(_chat_text(row), row.answers)) for row in rows):
        return None
    if _are_lists(answers):
        return TextScore.set_f1
    if _most(answer_kind(answer) is AnswerKind.formal or bool(_CALCULATION.search(answer)) for answer in answers):
        return None

    # A prompt that names the few classes of a classification task contains every answer, too.
    if len(set(answers)) ** 2 > len(rows) and _most(_is_span(_chat_text(row), row.answer) for row in rows):
        return TextScore.rouge_l if _asks(rows, _ASKS_TO_SUMMARISE) else TextScore.token_f1

    is_prose = not _most(answer_kind(answer) is not AnswerKind.prose for answer in answers)
    are_labels = not is_prose and 2 * len(set(answers)) <= len(answers)
    if are_labels or _most(count_words(answer) <= 2 for answer in answers):
        return None

    pairs = list(zip(_without_shared_instruction([row.prompt for row in rows]), answers, strict=True))
    if _asks(rows, _ASKS_TO_SUMMARISE) or _most(_is_summary(*pair) for pair in pairs):
        return TextScore.rouge_l
    if _asks(rows, _ASKS_TO_REWRITE) or _are_translations(pairs) or _most(_is_rewrite(*pair) for pair in pairs):
        return TextScore.chrf
    # A row may train a sentence and accept the bare fact, which is right or wrong.
    if not is_prose or _most(AnswerKind.facts in map(answer_kind, row.answers) for row in rows):
        return None
    if not can_entail or not may_be_english(" ".join(answers)):
        return TextScore.chrf
    return None if _most(not _is_long(answer) for answer in answers) else TextScore.entailed


def score_responses(
    score: TextScore,
    responses: Sequence[str],
    references: Sequence[Sequence[str]],
    *,
    entailment_model: str | None = DEFAULT_NLI_MODEL,
) -> list[float]:
    """Returns a score from 0 to 1 for each response, against the reference that suits it best.

    Args:
        score: the measure.
        responses: the texts to score, without any thinking.
        references: for each response, one or more right answers.
        entailment_model: the NLI model's name or folder, which only `entailed` uses.

    Raises:
        ValueError: if the two lists differ in length, or if `entailed` has no model.

    Example:
        >>> score_responses(TextScore.set_f1, ["zinc and tin", "tin, oak"], [["tin, zinc"], ["tin, zinc"]])
        [1.0, 0.5]
    """
    return [
        max(_score_pair(score, response, answer, entailment_model) for answer in answers)
        for response, answers in zip(responses, references, strict=True)
    ]


def _score_pair(score: TextScore, response: str, reference: str, model: str | None) -> float:
    if score is TextScore.chrf:
        return float(_chrf().sentence_score(response, [reference]).score) / 100
    if score is TextScore.rouge_l:
        return float(_rouge().score(reference, response)["rougeL"].fmeasure)
    if score is TextScore.token_f1:
        return _f1(token_keys(response, answer=True), token_keys(reference, answer=True))
    if score is TextScore.set_f1:
        return _f1(said_items(response, reference), {*map(item_key, split_items(reference))})
    if model is None:
        raise ValueError("the score `entailed` needs an NLI model; set eval.entailment_model")
    return nli_model(model).entailed_share(response, reference)


def _f1(said: Iterable[Hashable], wanted: Iterable[Hashable]) -> float:
    """Returns the harmonic mean of precision and recall of two multisets. Two empty ones agree."""
    said_counts = Counter(said)
    wanted_counts = Counter(wanted)
    total = said_counts.total() + wanted_counts.total()
    return 2 * (said_counts & wanted_counts).total() / total if total else 1.0


@cache
def _chrf() -> Any:
    from sacrebleu.metrics import CHRF

    return CHRF()


@cache
def _rouge() -> Any:
    from rouge_score.rouge_scorer import RougeScorer

    # The library's own tokenizer drops every letter outside a to z.
    tokenizer = SimpleNamespace(tokenize=lambda text: [token.key for token in tokens(text)])
    return RougeScorer(["rougeL"], tokenizer=tokenizer)


def _most(traits: Iterable[bool]) -> bool:
    return fmean(traits) >= MAJORITY


def _chat_text(row: Row) -> str:
    return "\n".join(message["content"] for message in row.messages)


def _asks(rows: Sequence[Row], instruction: re.Pattern[str]) -> bool:
    return _most(instruction.search(_chat_text(row)) is not None for row in rows)


def _without_shared_instruction(prompts: list[str]) -> list[str]:
    """Removes an opening that all prompts share, if it ends with a colon or a line break."""
    shared = os.path.commonprefix(prompts)  # noqa: RUF071 (These are texts, not paths.)
    start = max(map(shared.rfind, ":：\n")) + 1
    return [prompt[start:] for prompt in prompts]


def _are_lists(answers: Sequence[str]) -> bool:
    """Returns whether the answers list items. Pairs with fixed roles, such as `Austin, Texas`, do not."""
    lists = [
        [item_key(item) for item in split_items(answer)]
        for answer in answers
        if is_item_list(answer) and (answer.startswith('["') or answer_kind(answer) is not AnswerKind.formal)
    ]
    if len(lists) < MIN_LIST_SHARE * len(answers):
        return False
    first_items = {item_key(item) for answer in answers for item in split_items(answer)[:1]}
    return fmean(len(items) > 2 or items[1] in first_items for items in lists) >= MIN_LIST_SHARE


def _is_span(prompt: str, answer: str) -> bool:
    is_part = count_words(prompt) >= 1.5 * count_words(answer)
    return is_part and Passage(token_keys(prompt)).has(token_keys(answer, answer=True))


def _copied_share(prompt: str, answer: str) -> float:
    """Returns the share of the answer's distinct words that occur in the prompt."""
    words = set(token_keys(answer))
    return len(words.intersection(token_keys(prompt))) / max(1, len(words))


def _is_summary(prompt: str, answer: str) -> bool:
    is_document = count_words(prompt) >= max(MIN_DOCUMENT_WORDS, 2 * count_words(answer))
    return is_document and not _is_question(prompt) and _copied_share(prompt, answer) >= 0.4


def _is_question(text: str) -> bool:
    return text.rstrip().endswith(("?", "？", "؟"))


def _has_same_form(prompt: str, answer: str) -> bool:
    """Returns whether two texts are of similar length, and either both or neither is a question."""
    shorter, longer = sorted([count_words(prompt), count_words(answer)])
    return longer <= 2 * shorter and _is_question(prompt) == _is_question(answer)


def _is_rewrite(prompt: str, answer: str) -> bool:
    return _has_same_form(prompt, answer) and _copied_share(prompt, answer) >= 0.5


def _are_translations(pairs: Sequence[tuple[str, str]]) -> bool:
    source, target = (likelihoods(" ".join(texts)) for texts in zip(*pairs, strict=True))
    same_language = sum(share * target.get(language, 0.0) for language, share in source.items())
    return same_language < 0.5 and _most(_has_same_form(*pair) for pair in pairs)


def _is_long(answer: str) -> bool:
    count = len(statements(answer))
    return count > 2 or (count == 2 and count_words(answer) >= LONG_ANSWER_WORDS)
