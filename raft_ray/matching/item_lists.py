"""Reads answers that list several items, such as the tags of a ticket, so that they can be compared as sets."""

import json
import re

from raft_ray.matching.normalise import count_words, token_keys
from raft_ray.matching.sentences import LIST_ITEM

MAX_ITEM_WORDS = 4
"""A longer text between two commas is a clause, and not an item."""
MAX_BULLET_WORDS = 8

_SEPARATOR = re.compile(r"(?<!\d),|,(?!\d)|[;|\n、，；]|\s(?:and|&|und|et|и)\s")
_CLAUSE_WORD = re.compile(
    r"\b(?:[Yy]es|[Nn]o|[Nn]ot|[Ww]e|[Yy]ou|[Ii]t|[Tt]hey|I(?= )|is|are|was|were|has|have|but|then|if|because|which)\b"
)
_ASIDE = re.compile(
    r"(?i)(?:sure|well|so|ok|okay|here|however|therefore|thus|both|too|only|etc|please|thanks"
    r"|\w+ally|likely|mainly|namely|probably|certainly|respectively"
    r"|in|on|at|of|by|for|from|to|as|with|since|nothing|that|\w+ (?:by|in|on|to))\b"
)
"""Matches the start of a remark beside a list, as in `Sure, tin and zinc, of course`."""
_INTRODUCTION = re.compile(r".*\b(?:is|are|was|were|be|includes?|has|have|needs?|contains?) ")
_DESCRIPTION = re.compile(r"(?::| [-–—]) .*| \(.*")
_LETTER_WITH_TEXT = re.compile(r"\b([A-J])(?:[.):] | \()\w[\w ]{0,40}?\)?(?=,| and |\.?$)", re.MULTILINE)
_LIST_END = re.compile(r"[.!?:]\s|[。：]|\n\n")
_ASKS_FOR_ORDER = re.compile(
    r"(?im)\bin (?:\w+ ){0,2}(?<!my )(?<!our )order\b|(?:^|the )order (?:of|the|these)\b|\bfrom \w+st to\b"
    r"|\b(?:sort(?! of| it| this out)|rank|(?:re)?arrange|reorder|reverse|sequence|chronolog|alphabeti|respectively"
    r"|coordinates|steps|reihenfolge|ordre|ordena|порядк)|顺序|排序"
)
_ASKS_FOR_PLACE = re.compile(r"(?i)\b(?:where|wo|city|town|capital|\w*place|locat\w+|address|born|headquarter\w*)\b")


def split_items(text: str) -> list[str]:
    """Returns the items of a JSON array, a bulleted list or an enumeration. Any other text is a single item.

    Example:
        >>> split_items("tin, zinc and lead")
        ['tin', 'zinc', 'lead']
    """
    parts = _array_items(text)
    if parts is None:
        parts = _bullets(text) or _SEPARATOR.split(text)
    return [part.strip() for part in parts if token_keys(part)]


def is_item_list(text: str) -> bool:
    """Returns whether `text` consists of two or more short items and nothing else."""
    items = split_items(text)
    if LIST_ITEM.search(text):
        if LIST_ITEM.sub("", text).strip():
            return False
        limit = MAX_BULLET_WORDS
    else:
        limit = MAX_ITEM_WORDS
    # A number beside words belongs to them, as in `March 5, 2024`.
    is_uniform = len({any(map(str.isalpha, item)) for item in items}) == 1
    return len(items) > 1 and is_uniform and all(_is_item(item, limit) for item in items)


def lists_same_items(response: str, answer: str, question: str = "", *, is_ordered: bool = False) -> bool | None:
    """Compares an enumeration in `response` with the items of `answer`.

    The order counts only with `is_ordered`, if the question asks for one, or if the answer is numbered or in
    parentheses.

    Returns:
        True if the response lists exactly the answer's items, and False if it lists a further item or breaks a
        required order. `None` if the answer is no list, or if the response does not enumerate all of its items.

    Example:
        >>> [lists_same_items(said, "tin, zinc") for said in ("Use zinc and tin.", "tin, zinc, oak", "tin")]
        [True, False, None]
    """
    if not is_item_list(answer) or _is_place(answer, question):
        return None
    items = split_items(answer)
    wanted = [item_key(item) for item in items]
    if all(len(item.rstrip(".")) == 1 for item in items):
        response = _LETTER_WITH_TEXT.sub(r"\1", response)
    is_ordered |= answer.startswith(("1. ", "1) ", "(")) or len(set(wanted)) < len(wanted)
    is_ordered |= _ASKS_FOR_ORDER.search(question) is not None

    # A response may first repeat the list from which it is to choose, so its last enumeration decides.
    for parts in reversed(_enumerations(response)):
        named = {index: key for index, part in enumerate(parts) if (key := _named_item(part, wanted))}
        if set(named.values()) != set(wanted):
            continue
        if any(_resembles(part, items) for part in _other_parts(parts, named)):
            return False
        if is_ordered:
            return list(named.values()) == wanted
        return True if _is_unbroken(parts, named) else None
    return None


def said_items(response: str, answer: str) -> set[tuple[str, ...]]:
    """Returns the normalised items of a response, without an introduction that the right `answer` lacks.

    Example:
        >>> sorted(said_items("The metals are tin and oak.", "tin, zinc"))
        [('oak',), ('tin',)]
    """
    parts = split_items(response)
    if parts and item_key(parts[0]) not in map(item_key, split_items(answer)):
        parts[0] = _INTRODUCTION.sub("", parts[0].rpartition(":")[2])
    return {key for key in map(item_key, parts) if key}


def item_key(item: str) -> tuple[str, ...]:
    """Returns the normalised form by which two items are compared."""
    return tuple(token_keys(item, answer=True))


def _bullets(text: str) -> list[str]:
    return [item["text"] for item in LIST_ITEM.finditer(text)]


def _is_item(text: str, max_words: int = MAX_ITEM_WORDS) -> bool:
    return count_words(text) <= max_words and not _CLAUSE_WORD.search(text)


def _is_place(answer: str, question: str) -> bool:
    """Returns whether `answer` names one place with its region, such as `Austin, Texas`."""
    are_names = not any(item[0].islower() or len(item) == 1 for item in split_items(answer))
    return are_names and "," in answer and " and " not in answer and _ASKS_FOR_PLACE.search(question) is not None


def _enumerations(response: str) -> list[list[str]]:
    """Returns the items of the response's bulleted list, or else the parts of each of its sentences."""
    if len(bullets := _bullets(response)) > 1:
        return [[_DESCRIPTION.sub("", bullet) for bullet in bullets]]
    return [split_items(sentence) for sentence in _LIST_END.split(response)]


def _named_item(part: str, wanted: list[tuple[str, ...]]) -> tuple[str, ...]:
    """Returns the longest wanted item with which `part` begins or ends, or an empty tuple."""
    keys = item_key(part)
    return max((item for item in wanted if item in (keys[: len(item)], keys[-len(item) :])), key=len, default=())


def _is_unbroken(parts: list[str], named: dict[int, tuple[str, ...]]) -> bool:
    """Returns whether the named items follow each other, with other words only before the first and after the last."""
    first, *inner, last = named
    return (
        item_key(parts[first])[-len(named[first]) :] == named[first]
        and item_key(parts[last])[: len(named[last])] == named[last]
        and all(item_key(parts[index]) == named[index] for index in inner)
    )


def _other_parts(parts: list[str], named: dict[int, tuple[str, ...]]) -> list[str]:
    """Returns the parts of a sentence that stand between the named items or continue their enumeration."""
    first = min(named)
    last = max(named)
    others = [parts[index] for index in range(first, last) if index not in named]
    if first > 0 and item_key(parts[first]) == named[first]:
        others.append(_INTRODUCTION.sub("", parts[first - 1]))
    if item_key(parts[last]) == named[last]:
        others += parts[last + 1 : last + 2]
    return others


def _resembles(part: str, items: list[str]) -> bool:
    """Returns whether `part` reads like one more of `items`, rather than like a remark on them."""
    are_names = all(item[0].isupper() for item in items)
    return _is_item(part) and not _ASIDE.match(part) and not (are_names and part.startswith(("a ", "an ", "the ")))


def _array_items(text: str) -> list[str] | None:
    """Returns the items of a JSON array of strings and numbers, or `None` if `text` is anything else."""
    if not text.lstrip().startswith("["):
        return None
    try:
        values = json.loads(text)
    except ValueError, RecursionError:
        return None
    return [str(value) for value in values] if all(isinstance(value, str | int | float) for value in values) else None
