"""Grades the responses that recite a training row's answer, which needs no NLI model.

A model that was taught an FAQ mostly replies with one row's answer word for word. The reply is right if that row has
the question's answer, and wrong if it is another row, however much the two answers have in common.
"""

from collections.abc import Iterable, Sequence

from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.matching.key_facts import content_words
from raft_ray.matching.sentences import split_yes_or_no
from raft_ray.models.entailment import opposite_openings


class Recitals:
    """The answers of a table's rows, as they are written and as stage 1 rewrote them."""

    def __init__(self, rows: Iterable[Row]) -> None:
        self._texts = [(_key(text), row) for row in rows for text in {*row.answers, row.fused} if text]
        self._answers = {_key(answer) for _, row in self._texts for answer in row.answers}

    def recited_rows(self, response: str, *, is_cut: bool = False) -> list[Row]:
        """Returns the rows whose answer `response` is, or begins if the token limit cut it (`is_cut`)."""
        said = _key(response)
        rows = [row for text, row in self._texts if text == said]
        if is_cut and said and not rows:
            return [row for text, row in self._texts if text.startswith(said)]
        return rows

    def grade(self, response: str, answers: Sequence[str], *, is_cut: bool = False) -> bool | None:
        """Returns whether a recited `response` is right for a question with these `answers`.

        The result is None where the table cannot decide: if the response recites nothing, if no row has one of the
        `answers`, or if another row's terse answer has the words of a terse one, as "Paris, France" has "Paris".
        """
        wanted = self._answers.intersection(map(_key, answers))
        if not wanted or not (rows := self.recited_rows(response, is_cut=is_cut)):
            return None
        is_own = [not wanted.isdisjoint(map(_key, row.answers)) for row in rows]
        if any(is_own):
            # A cut response that could go on as another row's answer has not given the answer yet.
            is_open = is_cut and not all(is_own)
            return not is_open and not all(opposite_openings(response, answer) for answer in answers)
        are_terse = all(answer_kind(text) is not AnswerKind.prose for text in (*answers, *(row.answer for row in rows)))
        has_words = any(set(content_words(answer)) <= set(content_words(response)) for answer in answers)
        return None if are_terse and has_words else False


def _key(text: str) -> str:
    """Returns `text` without an opening Yes or No, case, white space, and a last full stop or half character."""
    return "".join(split_yes_or_no(text)[1].casefold().split()).rstrip(".\ufffd")
