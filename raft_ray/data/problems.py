"""Recognises problems, whose answers are results that must be worked out.

Many problems share a result, so their answers look like labels. A model that is trained on a bare result, however,
learns to answer without working, and gets fewer problems right than before.
"""

from collections.abc import Sequence
from statistics import fmean

from raft_ray.data.answer_kinds import PHRASE_WORDS, AnswerKind, answer_kind
from raft_ray.data.rows import Row
from raft_ray.data.skill_signs import MOST_ROWS, SIGN_ROWS
from raft_ray.matching.code import marked_results
from raft_ray.matching.formulas import only_formulas
from raft_ray.matching.normalise import count_words, tokens
from raft_ray.matching.options import offered

MAX_RATINGS = 11
"""A scale, such as stars or marks from 0 to 10, has up to this many values."""
UNIT_WORDS = 2
"""A result may have this many words beside its number, as in `12 square metres`."""


def is_bare_result(answer: str) -> bool:
    r"""Returns whether `answer` is a number, a short phrase or a formula, without any working.

    Example:
        >>> [is_bare_result(answer) for answer in ("72", r"\frac{1}{2}", "48 + 24 = 72, so she sold 72.\n#### 72")]
        [True, True, False]
    """
    is_formula = only_formulas(answer) and "\n" not in answer.strip() and count_words(answer) <= PHRASE_WORDS
    return is_formula or answer_kind(answer) is AnswerKind.facts


def result_of(answer: str) -> str | None:
    """Returns a bare result itself, the one result that a worked answer marks, or None for any other answer."""
    if len(marked := marked_results(answer)) == 1:
        return marked[0]
    return answer if is_bare_result(answer) else None


def numbers_in(text: str) -> list[str]:
    """Returns the numbers of `text` in their order, each in one spelling."""
    return [token.key for token in tokens(text) if token.is_number]


def are_problems(rows: Sequence[Row]) -> bool:
    """Returns whether most of a sample of rows ask for a result that follows from the numbers in their prompts."""
    rows = rows[:: max(1, len(rows) // SIGN_ROWS)]
    results = {result_of(row.answer) for row in rows}
    is_scale = len(results) <= MAX_RATINGS and 4 * len(results) <= len(rows)
    asks = fmean("?" in row.prompt for row in rows) >= MOST_ROWS
    return (asks or not is_scale) and fmean(map(_is_problem, rows)) >= MOST_ROWS


def _is_problem(row: Row) -> bool:
    result = result_of(row.answer)
    if result is None or offered(row.prompt, row.answers):
        return False
    if not is_bare_result(row.answer):
        return True
    chat = tokens("\n".join(message["content"] for message in row.messages))
    given = [token.key for token in chat if token.is_number or token.key.isdigit()]  # A number may be spelled out.
    if only_formulas(result) or "\\frac" in result:
        return bool(given)
    numbers = numbers_in(result)
    is_amount = len(numbers) == 1 and count_words(result) <= 1 + UNIT_WORDS
    return is_amount and len(given) > 1 and numbers[0] not in given
