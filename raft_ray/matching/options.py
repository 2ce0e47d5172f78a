"""Finds the options of a question, and the one that a response chooses. Listing them all is not an answer.

| options are | example |
|---|---|
| a list in the chat that has the answer | `A. Paris B. Rome`, `one of: spam, ham`, `Tom or Jerry?`, `rate it 1 to 5` |
| else the row's `choices` | |
| else the answers of all rows, where they recur | 3 labels in 100 rows |

An option inside a longer one is not named: `very positive` is not `positive`. Where a response names several, those
in an enumeration or behind a denial are passed over. Of the others it chooses the last that it calls its answer, else
one that stands alone at its start, else the last of a conclusion, else the first. The words for all this are English.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from raft_ray.matching.negation import OPPOSITES
from raft_ray.matching.normalise import ARTICLES, Token, fold, is_prose, is_short, spells_symbol, tokens

if TYPE_CHECKING:
    from raft_ray.data.rows import Row

# Patterns that find options in a prompt.
_LETTERED = re.compile(r"""(?<!\S)[(\[{*"]{0,3}([A-Z]|[a-z](?=[.)] ))[*"]{0,2}(?:[.):\]、]| - )""")
_OFFERS = (
    r"\b(?:options|choices|answers|labels|categories|classes|one of(?= the following| these|\W*[:(\[]))\b"
    r"|\b(?:classify|categori[sz]e|(?:answer|reply|respond)(?: only)? with)\b|^(?:choose|select|label|decide)\b"
)
_BULLETS = re.compile(rf"(?im)(?:{_OFFERS}|\?$).{{0,200}}\n+((?:[ \t]*(?:[-*•]|\d+[.)]) .+(?:\n+|\Z)){{2,}})")
_BULLET = re.compile(r"(?m)^[ \t]*\S+ (.+?)(?:(?::| -) .*)?$")
_SENTENCE = re.compile(r"(?<=[.?!])\s+(?=[A-Z])|(?<!:)\n")
_OFFERING = re.compile(rf"(?i){_OFFERS}|\bor\b[^?]{{0,100}}\?")
_LEAD = re.compile(r"(?i)(:(?!\d)|[(\[{}\])]|\b(?:as|either|(?:answer|reply|respond) with)\b)")
_SEPARATOR = re.compile(r"(?i),? or |, and |[,/](?!\d)|[;|]")
_ITEM_WORDS = 6  # The maximum words in a list item. A longer text between commas is a clause.
_SCALE = re.compile(
    r"(?i)\b(?:scale|rate(?! of)|rating|score)\b[^.\n]{0,60}?\b([01])(?: to | ?- ?| and )([2-9]|10)\b(?!\.\d)"
)

# Patterns for the text between, before and after the options that a response mentions.
_MARKS = r"""[ *"'`“”()]*+"""
_BETWEEN = re.compile(rf"(?i)-|{_MARKS}(?:,? ?(?:n?or|and|to)|\n[-*•]?|[,/|、]){_MARKS}(?:(?:an?|the) )?")
_DENIES = re.compile(
    r"(?i)(?:\b(?:no[tnr]?|nothing|cannot|neither|than|unlike|instead of|out of)|n't)"
    rf"(?: be)?(?: an?| the| option)?[-_]?{_MARKS}\Z"
)
_ANSWERS = re.compile(
    r"(?i)(?:\b(?:answer|verdict|label|(?:correct|right|best) (?:option|choice))\b"
    r"(?:[^.\n]{0,60}?(?:\b(?:is|be)\b|:)|[>\n])|\\boxed|####|\bI choose)"
    r"\W*(?:(?:an?|the|option|choice|most|\w+ly)\W+){0,3}\Z"
)
_CONCLUDES = re.compile(r"(?i)\b(?:therefore|thus|hence|so|overall|in conclusion|classif(?:y|ied))\b[^.\n]*+\W*\Z")
_ENDS = re.compile(rf"(?:[:=\n是]|\bis){_MARKS}\Z")
_IS = r"(?i)\.?[^.\n]{0,60}?(?:\bis|[-:]) \**"
_CONFIRMED = re.compile(rf"{_IS}(?:the )?(?:correct|right|best|answer)\b")
_REJECTED = re.compile(rf"{_IS}(?:incorrect|wrong|not (?:the )?(?:correct|right))\b| does not fit")
_WINDOW = 200  # characters before an option in which these are looked for
_CLAUSE_ENDS = ("\n", ". ", ", ", "; ", " because ", " since ")
_STATED_WORDS = 3  # The maximum words in a stated number with its unit.

Keys = tuple[str, ...]


class _Mention(NamedTuple):
    """A place where a model's response names one of a question's answer options.

    It holds the text before and after, up to the neighbouring mentions.
    """

    option: Keys
    before: str
    behind: str


class Options:
    """The possible answers to a question, used to grade which one a response chooses.

    For example, `Options(["spam", "ham"]).grade("Spam or ham.", ["spam"])` is False.

    Args:
        exclusive: a response must choose one option. Otherwise it may name several, and an option is only discounted if
            it appears inside a longer one.
        lettered: maps letters to option texts, so that a response may answer with the letter.
    """

    prompt: str = ""
    """The text of the question's chat, if known. It is set even if the question has no options."""
    question: str = ""
    """The user's last message in that chat."""

    def __init__(self, texts: Iterable[str], *, exclusive: bool = True, lettered: Mapping[str, str] = {}) -> None:
        self._texts = {keys: text for text in texts if (keys := _keys(text))}
        if any(self._texts.keys() <= {(word,) for word in pair} for pair in OPPOSITES):
            self._texts = {}  # Yes and no have a rule of their own, which knows their idioms.
        self._lengths = sorted({*map(len, self._texts)}, reverse=True)
        self._exclusive, self._lettered = exclusive, lettered

    def __bool__(self) -> bool:
        return bool(self._texts)

    @property
    def are_exclusive(self) -> bool:
        """Whether a response must choose one of the options."""
        return bool(self) and self._exclusive

    def for_prompt(self, prompt: str, question: str) -> Options:
        """Returns a copy of these options that belongs to the chat text `prompt`, which asks `question`."""
        options = copy(self)
        options.prompt, options.question = prompt, question
        return options

    def is_choice(self, answer: str) -> bool:
        """Returns whether `answer` is one option of a lettered list, given by its letter, its text or both."""
        both = [f"({letter}) {text}" for letter, text in self._lettered.items()]
        return _keys(answer) in map(_keys, (*self._lettered, *self._lettered.values(), *both))

    def grade(self, response: str, answers: Sequence[str]) -> bool | None:
        """Grades `response` by the option that it chooses.

        Returns:
            False if it names a wrong option and does not choose one of the correct `answers` over it. True if it gives
                the letter of a correct answer. None if the options do not decide the grade.
        """
        if not self:
            return None
        mentions, right = self._mentions(response), {*map(_keys, answers)}
        own = {_keys(letter) for letter, text in self._lettered.items() if _keys(text) in right}
        if own and not _answers(mentions):  # `The answer is E. coli` names no letter.
            letters = Options(self._lettered)._mentions(response)
            if _answers(letters) or (letters and not mentions and len(tokens(response)) == 1):
                return _chosen(letters, own) in own
        named = {mention.option for mention in mentions}
        if self._exclusive:
            wrong = bool(named - right) and _chosen(mentions, right) not in right
        else:
            wrong = not named & right and any(set(one) < set(other) for one in right for other in named)
        return False if wrong else None

    def _mentions(self, text: str) -> list[_Mention]:
        """Returns the options mentioned in `text`, in order. If several start at the same word, the longest wins."""
        folded = fold(text)
        found = _tokens(text, folded)
        keys, spans, place = tuple(token.key for token in found), [], 0
        while place < len(found):
            first, runs = found[place], (keys[place : place + length] for length in self._lengths)
            option = next((run for run in runs if run in self._texts), ())
            place += len(option) or 1
            if len(option) > 1 or (option and _names(folded, first, self._texts[option])):
                spans.append((option, first.start, found[place - 1].end))
        edges = [0, *(edge for _, *both in spans for edge in both), len(folded)]
        gaps = [folded[start:end] for start, end in zip(edges[::2], edges[1::2], strict=True)]
        return [_Mention(span[0], gaps[i][-_WINDOW:], gaps[i + 1]) for i, span in enumerate(spans)]


def options_of(rows: Sequence[Row]) -> list[Options]:
    """Returns each row's options: a list in its prompt, else its `choices`, else the labels shared by all rows.

    The answers of n rows count as labels if at most n / 2 are distinct, and are `exclusive` if at most √n are. Choices
    are exclusive if the prompt shows them. Numbers are never labels, since a worked solution mentions other numbers.
    """
    count = len({row.answer for row in rows})
    answers = dict.fromkeys(answer for row in rows for answer in row.answers) if 2 * count <= len(rows) else {}
    labels, found = Options((one for one in answers if not _is_number(one)), exclusive=count**2 <= len(rows)), []
    for row in rows:
        chat = "\n".join(message["content"] for message in row.messages)
        own = row.choices and Options([*row.choices, *row.answers], exclusive=all(one in chat for one in row.choices))
        found.append((offered(chat, row.answers) or own or labels).for_prompt(chat, row.prompt))
    return found


def offered(chat: str, answers: Sequence[str]) -> Options:
    """Returns the answer options that the prompt text `chat` lists, such as `A) ... B) ...` or bullet points.

    Only lists that contain one of the correct `answers` count, so the result may be empty.
    """
    prompt = chat
    chat, right = fold(chat), {*map(_keys, answers)}
    lettered = _lettered(chat)
    lists = [[*lettered], [*lettered.values()], [f"({letter}) {text}" for letter, text in lettered.items()]]
    lists += _lists(chat, min(len(answer.split()) for answer in answers))
    items = [item for items in lists if len(items) > 1 and right & {*map(_keys, items)} for item in items]
    return Options([*items, *answers] if items else (), lettered=lettered).for_prompt(prompt, prompt)


def stated_number(response: str) -> str | None:
    """Returns the clause of the number that a response calls its answer, or None if it states no such number.

    Example:
        >>> stated_number("There are 3 plates. The answer is 4, since 12 are shared.")
        '4'
    """
    folded = fold(response)
    if "answer" not in folded.lower():
        return None
    for token in reversed(tokens(response)):
        if not (token.is_number or token.key.isdigit()):
            continue
        cue = _ANSWERS.search(folded, max(0, token.start - _WINDOW), token.start)
        if cue is None or not cue[0].lower().startswith("answer"):
            continue
        stated = folded[token.start :]
        for end in _CLAUSE_ENDS:
            stated = stated.partition(end)[0]
        # `Answer: 12 plums are shared ..` and `the answer:` above a numbered list begin the working.
        begins_list = "\n" in cue[0] and folded.startswith((". ", ") "), token.end)
        if not begins_list and (len(stated.split()) <= _STATED_WORDS or ":" not in cue[0]):
            return stated
    return None


def _lettered(chat: str) -> dict[str, str]:
    """Returns the last lettered list in `chat`, as a mapping from letter to item text."""
    lists: list[list[re.Match[str]]] = [[]]
    for mark in _LETTERED.finditer(chat):
        if lists[-1] and mark.start() == lists[-1][-1].end() + 1:
            continue  # the item's own text, as in `B. C. elegans`
        if mark[1] in "Aa":
            lists.append([])
        if ord(mark[1].upper()) - ord("A") == len(lists[-1]):
            lists[-1].append(mark)
    marks = next((found for found in reversed(lists) if len(found) > 1), [])
    ends = [*(mark.start() for mark in marks), len(chat)][1:]
    return {mark[1]: chat[mark.end() : end].strip().partition("\n")[0] for mark, end in zip(marks, ends, strict=True)}


def _lists(chat: str, words: int) -> Iterator[list[str]]:
    """Yields candidate option lists without letters: bullet lists, rating scales and enumerations in a sentence.

    Args:
        words: the number of words to take as the first item if no delimiter marks its start.
    """
    yield from map(_BULLET.findall, _BULLETS.findall(chat))
    yield from ([*map(str, range(int(low), int(high) + 1))] for low, high in _SCALE.findall(chat))
    for sentence in filter(_OFFERING.search, _SENTENCE.split(chat)):
        parts = ["", *_LEAD.split(sentence)]
        for lead, text in zip(parts[::2], parts[1::2], strict=True):
            items = _SEPARATOR.split(text)
            if not lead:  # `Who is older, Tom or Jerry?`, `Is it spam or ham?`
                items = items[1:] if re.match("(?i)wh", text) and len(items) > 2 else items
                items[0] = " ".join(items[0].split()[-words:])
            if " or " in text or (lead and not _is_number(text)):
                yield [item for item in items if len(item.split()) <= _ITEM_WORDS]


def _chosen(mentions: list[_Mention], right: set[Keys]) -> Keys | None:
    """Returns the option that a response chooses, or None if all mentions are negated or merely enumerated.

    Two adjacent spellings of the correct answer (both in `right`) do not count as an enumeration.
    """
    denied = {place for place, one in enumerate(mentions) if _DENIES.search(one.before)}
    listed = set[int]()
    for place, (one, other) in enumerate(pairwise(mentions)):
        # `Not spam, ham`, and `of Tom and Jerry, Tom is older`
        new_clause = "," in one.behind and "or" not in one.behind and other.behind.startswith(" is ")
        new_clause |= place in denied and _ends(other) and "," in one.behind
        same = one.option == other.option or {one.option, other.option} <= right
        if not same and not new_clause and _BETWEEN.fullmatch(one.behind):
            listed |= {place + 1} if "\n" in one.behind and _answers([one]) else {place, place + 1}
    left = [one for place, one in enumerate(mentions) if place not in denied and place not in listed]
    answers = _answers(left)
    # A response that discusses the options line by line opens with the first one without choosing it.
    by_line = any(re.search(r"\n\W*\Z", one.before) for one in mentions[1:])
    opening = [one for one in left[:1] if one is mentions[0] and not by_line and _opens(one)]
    left = [one for one in left if not _REJECTED.match(one.behind)]
    conclusions = [
        one
        for one in left
        if _CONCLUDES.search(one.before)
        or _CONFIRMED.match(one.behind)
        or (one is mentions[-1] and _ends(one) and _ENDS.search(one.before))
    ]
    return next((one.option for one in (*answers[-1:], *opening, *conclusions[-1:], *left)), None)


def _answers(mentions: list[_Mention]) -> list[_Mention]:
    return [one for one in mentions if _ANSWERS.search(one.before)]


def _opens(mention: _Mention) -> bool:
    return not any(map(str.isalnum, mention.before)) and bool(re.match(rf"{_MARKS}[.,!\n]|\)| - ", mention.behind))


def _ends(mention: _Mention) -> bool:
    return not re.search(r"[\w,]", mention.behind)


def _names(folded: str, token: Token, option: str) -> bool:
    """Returns whether a word of the response `folded` that is spelled like an answer option really refers to it.

    For example, `no doubt` does not choose the option `no`, and `I think` does not choose the option `I`.
    """
    if token.key == "no":
        return not re.match(r" [a-z]", folded[token.end : token.end + 2])
    symbol = tokens(option)
    return not is_short(symbol) or spells_symbol(folded, token, symbol[0].text)


def _is_number(text: str) -> bool:
    return any(token.is_number for token in tokens(text)[:1])


def _tokens(text: str, folded: str) -> list[Token]:
    """Returns the tokens of `text` without articles. `A` and `a)` are kept where they may be option letters."""

    def is_article(token: Token) -> bool:
        if token.text == "A":
            return is_prose(folded, token)
        return token.key in ARTICLES and folded[token.end : token.end + 1] == " "

    return [token for token in tokens(text) if not is_article(token)]


def _keys(text: str) -> Keys:
    return tuple(token.key for token in _tokens(text, fold(text)))
