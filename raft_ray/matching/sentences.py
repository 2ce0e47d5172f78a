"""Splits a text in any script into sentences, with Wikimedia's `sentencex`, and into the statements that it makes."""

import re

import regex
import sentencex

from raft_ray.matching.languages import ENGLISH, language_of
from raft_ray.matching.negation import YES_AND_NO

LIST_ITEM = re.compile(r"(?m)^[ \t]*(?:[-*•]|(?P<number>\d\d?)[.)])[ \t]+(?P<text>.+)$")

_CLOSING_MARK = regex.compile(r"(\p{Sentence_Terminal})[\p{Pe}\p{Pf}\"'“«*_]{0,4}\Z")
_SURROGATE = regex.compile(r"\p{Cs}")
_OTHER_YES = "|".join((*list(YES_AND_NO)[1:], "s[íì]", "हाँ", "是的"))
_OTHER_NO = "|".join(" ".join(YES_AND_NO.values()).split()[1:])
_YES_OR_NO = re.compile(
    r"(?i)[\s*]*(?:(?:(?P<yes>yes)|no)\**"
    r"(?:\s*[.,!:;…–—\n]|\s+-|(?<=yes)\s|\s(?=(?:I|we|you|it|they|he|she|there|the)\b))"
    rf"|¡?(?:(?P<other_yes>{_OTHER_YES})|{_OTHER_NO})\**\s*[.,!:;\n，、。！।،])"
    r"[\s.!*]*+(?=\S)(?<!no\. (?=\d))"
)


def split_sentences(text: str) -> list[str]:
    """Returns the sentences of `text` that contain a letter or digit. A line break always ends a sentence.

    Example:
        >>> split_sentences("Ask Dr. Ito. She knows."), split_sentences("駅です。近いです。")
        (['Ask Dr. Ito.', 'She knows.'], ['駅です。', '近いです。'])
    """
    text = _SURROGATE.sub("\ufffd", text)
    # The language only decides which full stops belong to abbreviations and ordinals.
    language = language_of(text) if ". " in text else ENGLISH
    found = (sentence.strip() for line in text.splitlines() for sentence in sentencex.segment(language, line))
    return [sentence for sentence in found if any(map(str.isalnum, sentence))]


def closing_mark(text: str) -> str:
    """Returns the full stop, exclamation mark or question mark of any script with which `text` ends, or ""."""
    found = _CLOSING_MARK.search(text.rstrip()[-8:])
    return found[1] if found else ""


def is_question(text: str) -> bool:
    """Returns whether `text` ends with a question mark of any script."""
    return closing_mark(text) in ("?", "？", "؟")


def split_yes_or_no(text: str) -> tuple[str | None, str]:
    """Splits off an opening Yes or No, whatever punctuation follows it. A text with nothing else stays whole.

    Example:
        >>> split_yes_or_no("Ja, gern."), split_yes_or_no("No dogs may enter.")
        (('yes', 'Gern.'), (None, 'No dogs may enter.'))
    """
    opening = _YES_OR_NO.match(text)
    if opening is None:
        return None, text
    rest = text[opening.end() :]
    return "yes" if opening["yes"] or opening["other_yes"] else "no", rest[0].upper() + rest[1:]


def is_yes_or_no(text: str) -> bool:
    """Returns whether `text` is a bare Yes or No."""
    return split_yes_or_no(f"{text.rstrip('.!。！। ')}, x")[1] == "X"


def statements(text: str) -> list[str]:
    """Returns the distinct sentences of `text`, without questions and list numbers unless it has nothing else.

    The line that introduces a list states nothing by itself. It is joined to each item that is no whole sentence.

    Example:
        >>> statements("We take:\\n- Visa\\n- Amex")
        ['We take: Visa', 'We take: Amex']
    """
    lines: list[str] = []
    lead_in = ""
    for line in filter(str.strip, text.splitlines()):
        item = LIST_ITEM.match(line)
        if item is None:
            lead_in = ""
            lines.append(line)
            continue
        if lines and not lead_in and lines[-1].rstrip("* ").endswith((":", "：")):
            *earlier, lead_in = split_sentences(lines.pop()) or [""]
            lines += earlier
        lines.append(item["text"] if closing_mark(item["text"]) else f"{lead_in} {item['text']}")
    sentences = list(dict.fromkeys(split_sentences("\n".join(lines))))
    stating = [sentence for sentence in sentences if not is_question(sentence) and any(map(str.isalpha, sentence))]
    return stating or sentences
