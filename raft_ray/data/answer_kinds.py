"""Tells labels, terse facts and prose apart. Stage 1, the evaluation and the preset `auto` treat each kind its way."""

from collections import Counter
from collections.abc import Sequence
from enum import StrEnum

from raft_ray.data.chats.tools import split_calls
from raft_ray.matching.code import BACKTICKED, has_bare_code, marked_results
from raft_ray.matching.formulas import only_formulas
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import closing_mark, is_question

SENTENCE_WORDS = 4
"""An answer that ends like a sentence is prose from this many words on."""
PHRASE_WORDS = 8
"""Any answer with more words than this is prose."""
KIND_SAMPLE = 2000
"""The number of rows sampled to determine a table's answer kind."""


class AnswerKind(StrEnum):
    """The style of a training answer: a class label, a short fact, prose, or formal text such as code."""

    labels = "labels"
    """Terse answers that recur, such as the classes of a classification task."""
    facts = "facts"
    """Names, numbers and short phrases."""
    prose = "prose"
    """One or more sentences."""
    formal = "formal"
    """Code, JSON, formulas, and solutions with a marked result."""


def answer_kind(answer: str) -> AnswerKind:
    """Classifies an answer as a short fact, prose, or formal text such as code or a formula.

    It never returns `labels`, since only a whole data set can show that short answers are recurring class labels.

    Example:
        >>> [answer_kind(text).value for text in ("Helena", "Hold the button for ten seconds.", '{"a": 1}')]
        ['facts', 'prose', 'formal']
    """
    is_code = has_bare_code(answer) or "```" in answer or BACKTICKED.fullmatch(answer.strip())
    if is_code or split_calls(answer)[1] or marked_results(answer) or only_formulas(answer):
        return AnswerKind.formal
    words = count_words(answer)
    is_sentence = words >= SENTENCE_WORDS and closing_mark(answer) and not (is_question(answer) or answer.istitle())
    return AnswerKind.prose if is_sentence or words > PHRASE_WORDS else AnswerKind.facts


def table_kind(answers: Sequence[str]) -> AnswerKind:
    """Classifies a data set by its most common style of answer: class labels, short facts, prose or formal text.

    Short answers count as class labels if each occurs at least twice on average.

    Example:
        >>> table_kind(["spam", "ham", "spam", "spam"]).value
        'labels'
    """
    kind = Counter(map(answer_kind, answers)).most_common(1)[0][0]
    if kind is AnswerKind.facts and 2 * len(set(answers)) <= len(answers):
        return AnswerKind.labels
    return kind
