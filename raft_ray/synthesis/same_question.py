"""Decides whether two wordings ask the same question, so that a new row can take the place of an earlier run's."""

import re

from raft_ray.data.chats.messages import checked
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.mixed_language import mixed_in_words
from raft_ray.matching.negation import negated_parts
from raft_ray.matching.normalise import Passage, token_keys, tokens
from raft_ray.models.entailment import nli_model, reads
from raft_ray.storage.json_files import Unusable

MIN_ENTAILMENT = 0.9
"""The least probability with which each wording must entail the other."""
_LANGUAGES = ("en", "fr", "it", "es", "de")
"""The languages whose words are looked for in a question of another language."""
_STEM = 4
"""Words that share this many first letters count as forms of one word."""
_ASKS = re.compile(r"(?i)\b(who|when|where|why|how many|how much)m?\b")
_ASKS_AMOUNT = re.compile(
    r"(?i)\bhow (?:much|many|long|old|far|often|big|large|tall|high)\b|\bthe (?:total )?(?:amount|number|quantity) of\b"
)
_NAMES_AMOUNT = re.compile(
    r"(?i)\b(?:price|cost|fee|charge|salary|rate|number|amount|count|total|population|size|area|length|height|weight"
    r"|mass|distance|duration|age|frequency|prevalence|percentage|capacity|limit|dose)s?\b"
)
_ASKS_KIND = re.compile(r"(?i)\b(?:what|which) (?:time|day|date|year|place|person)\b")
_ASKS_FOR = re.compile(r"(?i)^(?:\w+ )??(?:what|which) (?:(?:kind|type|sort) of )?(\w+)")


def changed_question(question: str, answer: str, text: str, entailment_model: str | None) -> str | None:
    """Returns the reason for which `text` does not ask the same as `question`, or None if it does.

    Without an NLI model that reads the language, only case and punctuation may differ.
    """
    if reason := _broken_rule(question, answer, text):
        return reason
    if token_keys(question) == token_keys(text):
        return None
    if entailment_model is None or not reads(entailment_model, question):
        return "unchecked"
    # The model takes a lower-case name and a capitalised one for different things.
    pair = question.lower(), text.lower()
    return "meaning" if min(nli_model(entailment_model).entailments([pair, pair[::-1]])) < MIN_ENTAILMENT else None


def _broken_rule(question: str, answer: str, text: str) -> str | None:
    """Checks by rules that `text` is a faithful paraphrase of `question`, and returns the first failure or None.

    Examples are `numbers` or `negation` if those changed, and `gives_answer` if the paraphrase reveals `answer`.
    """
    try:
        checked(text, "")
    except Unusable:
        return "unreadable"
    if "\n" in text.strip():
        return "unreadable"
    if mixed_in_words(text, question, answer, languages=_LANGUAGES):
        return "language"
    if _numbers(text) != _numbers(question):
        return "numbers"
    if len(negated_parts(text)) != len(negated_parts(question)):
        return "negation"
    gold = token_keys(answer, answer=True)
    if Passage(token_keys(text)).has(gold) and not Passage(token_keys(question)).has(gold):
        return "gives_answer"
    if invented_facts(question, text) or invented_facts(text, question):
        return "names"
    if _asks_for_another_thing(question, text):
        return "question_word"
    return "roles" if _swaps_roles(question, text) else None


def _asks_for_another_thing(question: str, text: str) -> bool:
    """Returns whether the paraphrase `text` asks for a different kind of thing than `question` does.

    Examples are "where" in place of "when", and "which university" in place of "what degree". If one wording asks
    "how much", the other must also ask for an amount, as "what is the price" does and "what money" does not.
    """
    for one, other in ((question, text), (text, question)):
        if _ASKS_AMOUNT.search(one) and not (_ASKS_AMOUNT.search(other) or _NAMES_AMOUNT.search(other)):
            return True
    asked, reworded = (_ASKS.search(each) for each in (question, text))
    if asked and reworded:
        return asked[1].lower() != reworded[1].lower()
    noun, new_noun = (_stems(" ".join(_ASKS_FOR.findall(each))) for each in (question, text))
    return bool(noun and new_noun) and noun[0] not in _stems(text) and new_noun[0] not in _stems(question)


def _swaps_roles(question: str, text: str) -> bool:
    """Returns whether the paraphrase `text` swaps the subject and the object of `question`.

    An example is "Who played Ada?" for "Who did Ada play?", which NLI models take for the same question.

    If a question asks for a person, its words may change their order only together with the voice.
    """
    if not re.search(r"(?i)\bwhom?\b", question):
        return False
    before, after = _stems(question), _stems(text)
    if len(set(before) & set(after)) < 2:
        return False
    keeps_order = [stem for stem in before if stem in after] == [stem for stem in after if stem in before]
    keeps_voice = ("by" in token_keys(question)) == ("by" in token_keys(text))
    return keeps_order != keeps_voice


def named_things(question: str) -> set[str]:
    """Returns the content words of a question, without a noun that only says what kind of answer it asks for.

    Example:
        >>> sorted(named_things("At what time does the pool open?"))
        ['open', 'pool']
    """
    return set(content_words(_ASKS_KIND.sub("", question)))


def _stems(text: str) -> list[str]:
    """Returns crude word stems of `text`: the first `_STEM` letters of each content word, in order, without repeats."""
    return list(dict.fromkeys(word[:_STEM] for word in content_words(text)))


def _numbers(text: str) -> list[str]:
    return [token.key for token in tokens(text) if token.is_number]
