"""Compares the parts of an answer that an NLI model cannot: web and email addresses, and the order of steps."""

import re

from raft_ray.matching.normalise import token_keys
from raft_ray.matching.sentences import LIST_ITEM, split_sentences

_ADDRESS = re.compile(
    r"(?:https?://|\bwww\.)[\w./:?&=#%+~@!$;,-]{0,2000}[\w/=]|(?<![\w.+-])[\w.+-]{1,64}@[\w-]{1,63}(?:\.[\w-]{1,63})+",
    re.ASCII,
)
_BETWEEN_STEPS = re.compile(r"[,;，、；]|\b(?:and|then)\b")
_TEXT_TAG = re.compile(r"(?i)</?(?:p|b|i|u|a|em|strong|br|span|div|[uo]l|li|h[1-6])(?:\s[^<>]{0,2000})?/?>")


def addresses(text: str) -> list[str]:
    """Returns the URLs and email addresses of `text`, as they are written."""
    return _ADDRESS.findall(text)


def changes_address(answer: str, text: str) -> bool:
    """Returns whether `text` lacks an address of `answer`. The scheme, `www.` and a closing slash may differ.

    Example:
        >>> [changes_address("https://example.com/", said) for said in ("See example.com.", "example.com/old")]
        [False, True]
    """
    bare = (re.sub(r"(?i)^(?:https?://)?(?:www\.)?|/$", "", address) for address in addresses(answer))
    return not all(
        re.search(rf"(?ai)(?<![\w.@+-])(?:www\.)?{re.escape(address)}/?+(?![\w-]|[.?#]\w)", text) for address in bare
    )


def is_list(text: str) -> bool:
    """Returns whether `text` has a bulleted or numbered list."""
    return len(LIST_ITEM.findall(text)) > 1


def reorders_steps(answer: str, text: str) -> bool:
    """Returns whether `text` gives the numbered steps of `answer` in another order.

    A step stands at the clause of `text` that is clearly nearest to it in words. Steps without such a clause are left
    out.
    """
    steps = [set(token_keys(item["text"])) for item in LIST_ITEM.finditer(answer) if item["number"]]
    if len(steps) < 2:
        return False
    clauses = [set(token_keys(part)) for sentence in split_sentences(text) for part in _BETWEEN_STEPS.split(sentence)]
    places = []
    for step in steps:
        nearness = [len(step & clause) / max(1, len(step | clause)) for clause in clauses]
        best = max(nearness, default=0.0)
        if best >= 0.4 and nearness.count(best) == 1:
            places.append(nearness.index(best))
    return places != sorted(places)


def without_markup(text: str) -> str:
    """Returns the text that a browser shows for formatted prose. A text without such tags is returned as it is.

    Example:
        >>> without_markup("<p>Fill in the <b>form</b>.</p>")
        'Fill in the form.'
    """
    if not _TEXT_TAG.search(text) or "`" in text:
        return text
    from bs4 import BeautifulSoup

    page = BeautifulSoup(text, "html.parser")
    for tag in page.find_all(("p", "br", "div", "li")):
        tag.insert_before("\n")
        tag.insert_after("\n")
    return re.sub(r"\s*\n\s*", "\n", page.get_text()).strip()
