"""Decides a table's language from the words that are not names. A single question is often too short to tell."""

from collections import Counter
from collections.abc import Sequence

from raft_ray.data.row_table import RowTable
from raft_ray.data.rows import Row
from raft_ray.errors import ConfigError
from raft_ray.matching.languages import ENGLISH, known_languages, language_of
from raft_ray.matching.segmentation import split_words

LANGUAGE_ROWS = 64
ROW_CHARACTERS = 150
PROSE_WORDS = 5
"""Answers with this many words that are not names, on average, show a language of their own."""
_ENGLISH_OPENINGS = frozenset(("what", "who", "whose", "where", "which", "when", "why", "how", "does", "did", "of"))
"""Words that show English if they are the first or second of a question."""


def table_language(rows: Sequence[Row] | RowTable, given: str | None) -> str:
    """Returns the ISO 639 code of the language of `rows`. It is English unless that can be ruled out.

    Args:
        given: `data.language`, which overrules the rows. The preset `auto` stores its decision there.

    Raises:
        ConfigError: if `given` is no language's code.
    """
    if given is not None:
        if given not in known_languages():
            raise ConfigError(f"data.language={given}: is no known language; write its ISO 639 code, such as en or de")
        return given
    step = max(1, len(rows) // LANGUAGE_ROWS)
    sample = [rows[index] for index in range(0, len(rows), step)[:LANGUAGE_ROWS]]
    questions = [_words(row.prompt) for row in sample]
    answered = _without_names([_words(row.answer) for row in sample])
    # This also holds for names in lower case, or in a script without capitals.
    english = sum(not _ENGLISH_OPENINGS.isdisjoint(map(str.lower, words[:2])) for words in questions)
    if 2 * english >= len(sample) and len(answered) < PROSE_WORDS * len(sample):
        return ENGLISH
    words = _without_names(questions) + answered
    if len(words) < len(sample):  # The table may be written in capitals.
        words = _recurring(questions)
    return language_of(" ".join(words)) if words else ENGLISH


def language_sample(table: RowTable) -> str:
    """Returns the beginnings of the questions and answers of a sample of the rows, which show the table's words."""
    return "\n".join(text[:ROW_CHARACTERS] for row in table.sample(LANGUAGE_ROWS) for text in (row.prompt, row.answer))


def _words(text: str) -> list[str]:
    return [word for word in split_words(text[:ROW_CHARACTERS]) if not any(map(str.isdigit, word))]


def _without_names(texts: list[list[str]]) -> list[str]:
    """Returns the words without a capital, and the words with which several sentences begin, such as `Where`."""
    openings = Counter(words[0] for words in texts if len(words) > 1 and words[1].islower())
    return [word for words in texts for word in words if not word[0].isupper() or openings[word] > 1]


def _recurring(texts: list[list[str]]) -> list[str]:
    """Returns, in lower case, the words that stand in several texts and in a third of them all."""
    uses = Counter(word for words in texts for word in set(words))
    return [word.lower() for words in texts for word in words if uses[word] > max(2, len(texts) / 3)]
