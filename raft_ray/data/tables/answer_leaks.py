"""Recognises fields that would give the answer away if they were a part of the question."""

import re
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.config.references import leaves
from raft_ray.data.tables.column_names import names_solution
from raft_ray.data.tables.record import field_for
from raft_ray.matching.code import marked_results

_REPEATED_SHARE = 0.8
"""A context repeats the answer if the answer makes up this share of it."""
_CONCLUSION_WORDS = 8
"""A worked solution has at most this many words after its result."""
_PASSAGE_NAME = re.compile(r"passage|context|paragraph|article|document|story", re.IGNORECASE)


def context_repeats_answer(record: dict[str, Any], columns: ColumnsConfig) -> bool:
    """Returns whether a record's `context` holds little more than its answer, and perhaps its question."""
    if columns.input or not field_for(record, columns, "context"):
        return False
    context = _words(record["context"])
    question, answer = (_words(record.get(field_for(record, columns, key) or "")) for key in ("prompt", "answer"))
    if question not in answer:
        context = context.replace(question, "").strip()
    return bool(answer) and answer in context and len(answer) >= _REPEATED_SHARE * len(context)


def reveals_answer(name: str, value: Any, answers: list[str]) -> bool:
    """Returns whether a field is a solution, judging by its name, a marked result, or an answer at its end.

    A passage from which the answer is to be extracted is not a solution.
    """
    text = _words(value)
    wanted = [words for words in map(_words, answers) if words]
    if names_solution(name) or text in wanted:
        return True
    if _PASSAGE_NAME.search(name):
        return False
    if isinstance(value, str) and marked_results(value):
        return True
    endings = (f" {text} ".rpartition(f" {answer} ") for answer in wanted)
    return any(found and len(after.split()) <= _CONCLUSION_WORDS for _, found, after in endings)


def _words(value: Any) -> str:
    """Returns the words of all texts in `value`, in lower case and separated by single spaces."""
    texts = (text.casefold() for _, text in leaves(value) if isinstance(text, str))
    return " ".join(word for text in texts for word in re.findall(r"\w+", text))
