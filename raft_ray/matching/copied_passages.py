"""Detects a response that copies the prompt's passage, which contains the answer, instead of answering."""

import re
from collections.abc import Sequence

from raft_ray.matching.normalise import Passage, token_keys
from raft_ray.matching.sentences import is_question, split_sentences

COPIED_SHARE = 0.8
"""A text is a copy of another if that has this share of its word trigrams."""
MIN_LENGTH_RATIO = 1.5
"""Copied text that is less than this many times as long as the answer is a fair attempt at it."""
MAX_SURPLUS_WORDS = 30
"""The number of words that a response may copy around the answer, even from a single sentence."""
MAX_SURPLUS_OF_WHOLE = 12
"""The number of words by which a passage may exceed the answer and still be quoted whole."""

_FIELD_NAME = re.compile(r"(?m)^\w+: ")


def without_copied_passage(response: str, prompt: str, answer: str) -> str:
    """Returns the response's own sentences if it copies far more of `prompt` than `answer`, and else all of it.

    A response may repeat the question and quote the sentence that has the answer. It copies too much if it adds two
    other sentences, one other sentence that completes the passage, or many words around the answer. If the
    answer is no span of the prompt, only a copy of the whole passage is too much.

    Example:
        >>> passage = "The mill stands in Leeds. It grinds rye on Mondays."
        >>> without_copied_passage(f"{passage} That is all.", f"{passage} Where is the mill?", "Leeds")
        'That is all.'
    """
    passage = [sentence for sentence in _sentences(prompt) if not is_question(sentence)]
    source = _trigrams(passage)
    sentences = _sentences(response)
    copied = [sentence for sentence in dict.fromkeys(sentences) if _share_in(sentence, source) >= COPIED_SHARE]

    wanted = token_keys(answer, answer=True)
    length = sum(len(token_keys(sentence)) for sentence in copied)
    if not copied or length < MIN_LENGTH_RATIO * len(wanted):
        return response

    in_answer = _trigrams([answer])
    others = sum(not Passage(token_keys(one)).has(wanted) and _share_in(one, in_answer) < 0.5 for one in copied)
    is_whole = len(source & _trigrams(copied)) >= COPIED_SHARE * len(source)
    if Passage(token_keys(prompt)).has(wanted):
        max_surplus = MAX_SURPLUS_OF_WHOLE if is_whole else MAX_SURPLUS_WORDS
        is_too_much = others >= (1 if is_whole else 2) or length - len(wanted) > max_surplus
    else:
        is_too_much = is_whole and others >= 2
    return "\n".join(sentence for sentence in sentences if sentence not in copied) if is_too_much else response


def _sentences(text: str) -> list[str]:
    """Splits `text` into sentences, without names such as `Context:` at the start of a line."""
    return split_sentences(_FIELD_NAME.sub("", text))


def _trigrams(texts: Sequence[str]) -> set[tuple[str, ...]]:
    return {tuple(keys[start : start + 3]) for keys in map(token_keys, texts) for start in range(len(keys) - 2)}


def _share_in(text: str, source: set[tuple[str, ...]]) -> float:
    """Returns the share of the word trigrams of `text` that are in `source`."""
    own = _trigrams([text])
    return len(own & source) / max(1, len(own))
