"""Guards: what makes a rewrite or a fused answer unusable, whatever its cosine to the gold answer.

Rules on text only. A guard is one function in `GUARDS`: of the text beside its gold answer, and of section `refine`.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

from raft_ray.config import RefineConfig
from raft_ray.matching.code import marked_results
from raft_ray.matching.formulas import missing_formulas
from raft_ray.matching.languages import is_english, likelihoods, reader_of
from raft_ray.matching.normalise import words
from raft_ray.matching.options import offered
from raft_ray.models.templates import fill, literals
from raft_ray.models.thinking import without_thinking
from raft_ray.refine.judges import Case
from raft_ray.refine.key_facts import LETTER, TERSE_WORDS, canonical, contradicts, invented_facts, missing_facts

_LABEL = re.compile(
    r"^[^\w\n]*(?:(?:reference|gold|short|correct|given|final|rewritten|fused|improved|draft) )?"
    r"(?:question|answer|sentence|rewrite|statement|draft)\s*+\d*\s*:"
    r"|^[^\w\n]*(?:the )?(?:correct |short )?answer to (?:this|the|that|your) (?:question|puzzle|riddle)",
    re.IGNORECASE | re.MULTILINE,
)
# `Sure! Here is the rewritten answer:`
_PREAMBLE = re.compile(
    r"\A\W*(?:(?:sure|certainly|of course|ok(?:ay)?)\b\W*)?(?:here(?:'s|’s| is| are)|below is)\b[^\n:]{0,80}"
    r"\b(?:answer|sentence|version|rewrite|rewriting|response|paraphrase|statement)\b[^\n:]{0,40}:",
    re.IGNORECASE,
)
_FENCE_OR_TAG = re.compile(r"```|</\w+>")
_LEAK_AT_START = 3
_LEAK_ANYWHERE = 4
_CIRCLES = 3
_PASSAGE = 4
_QUESTION_MARK = re.compile("[?？؟]")
_STUTTER = re.compile(r"([^\W\d_]{1,4}?)\1{11,}")
_LENGTH_WORDS = 20
_SURE = 0.5
_PLAUSIBLE = 0.1


def empty(case: Case, _: RefineConfig) -> bool:
    """Says nothing: no letter or digit."""
    return not any(map(str.isalnum, case.candidate))


def tags(case: Case, _: RefineConfig) -> bool:
    """Has lost a part with its thinking, since the gold answer itself has such tags (`<reasoning>`)."""
    return without_thinking(case.gold) != case.gold.strip()


def leak(case: Case, config: RefineConfig) -> bool:
    """Shows the prompt that asked for it: a label (`Reference answer:`), an announcement (`Here is the rewritten
    answer:`), one of the phrases that `refine.guards.leaks` names, or words of the template.

    Short pieces of a template are ordinary language: one counts from three words on where the text begins with it
    (`Say it again`), from four on anywhere. What stands in the row itself (question or gold answer) is no leak, nor is
    the sentence in which the template says the gold answer (`The right answer is: {answer}.`): it offers that sentence.
    """
    own = _spaced(f"{case.question}\n{case.gold}")
    for pattern in (_LABEL, _PREAMBLE):
        if any(_spaced(match.group()) not in own for match in pattern.finditer(case.candidate)):
            return True
    text = _spaced(case.candidate)
    if any(phrase in text and phrase not in own for phrase in map(_spaced, config.guards.leaks)):
        return True
    saying = (line for line in literals(case.template, ("prompt", "rewrite")) if "{answer}" in line)
    own += "".join(said for line in saying if (said := _spaced(fill(line, answer=case.gold))) in text)
    for piece in map(_spaced, literals(case.template, ("prompt", "answer", "rewrite"))):
        words = len(piece.split())
        shown = text.startswith(piece) if words < _LEAK_ANYWHERE else piece in text
        if words >= _LEAK_AT_START and shown and piece not in own:
            return True
    return False


def echo(case: Case, _: RefineConfig) -> bool:
    """Asks the question again, word for word, which the gold answer does not."""
    if not _QUESTION_MARK.match(case.question.rstrip()[-1:]):
        return False
    question = _spaced(case.question)
    asked = question in _spaced(case.candidate)
    # The words of `Why?` stand in many a text that does not ask it; in Spanish an answer has those of its question.
    if asked and (len(question.split()) < _LEAK_ANYWHERE or not is_english(case.candidate)):
        asked = any(_spaced(said).endswith(question) for said in _QUESTION_MARK.split(case.candidate)[:-1])
    return asked and question not in _spaced(case.gold)


def unchanged(case: Case, _: RefineConfig) -> bool:
    """A terse gold answer said again, without a sentence around it."""
    gold = canonical(case.gold)
    count = len(gold.split()) - len(LETTER.findall(gold)) / 2
    return not case.right and count <= TERSE_WORDS and canonical(case.candidate) == gold


def repetition(case: Case, config: RefineConfig) -> bool:
    """Goes round in circles, more than the gold answer does: says passages again; makes a third of itself or more of
    one pair of words, three times at least; or stutters (`hahaha`). Of scripts without spaces two letters count as a
    word.
    """
    said, gold = canonical(case.candidate).split(), canonical(case.gold).split()
    size = 2 if 2 * sum(LETTER.match(word) is not None for word in said) > len(said) else 1
    pairs = Counter(_runs(said, 2 * size)) - Counter(_runs(gold, 2 * size))
    if any(count >= _CIRCLES and 2 * size * count * 3 >= len(said) for count in pairs.values()):
        return True
    if _repeated(said, _PASSAGE * size) > config.guards.repetition + _repeated(gold, _PASSAGE * size):
        return True
    return any(match.group() not in case.gold for match in _STUTTER.finditer(case.candidate))


def language(case: Case, config: RefineConfig) -> bool:
    """Is in a language, or in letters of a script, that neither question nor gold answer is in."""
    known = (case.question, case.gold)
    return foreign_letters(case.candidate, case.context, *known) > config.guards.script or in_another_language(
        case.candidate, *known, least=config.guards.language
    )


def length(case: Case, config: RefineConfig) -> bool:
    """Is much shorter than a gold answer of some length, or much longer than any gold answer."""
    text, gold = len(words(case.candidate)), len(words(case.gold))
    too_short = gold >= _LENGTH_WORDS and text < config.guards.shortest * gold
    return too_short or text > config.guards.longest * max(gold, _LENGTH_WORDS)


def key_facts(case: Case, config: RefineConfig) -> bool:
    """Lost a key fact of the gold answer."""
    return config.require_key_facts and bool(missing_facts(case.gold, case.candidate, case.right))


def opposite(case: Case, config: RefineConfig) -> bool:
    """Denies what the gold answer says, or says what it denies: to an embedder they are nearly the same."""
    return config.require_key_facts and contradicts(case.gold, case.candidate)


def invented(case: Case, config: RefineConfig) -> bool:
    """Has numbers or names that stand neither in the chat nor in a right answer."""
    known = "\n".join((case.context, case.question, case.gold, *case.right))
    return config.refuse_invented and bool(invented_facts(known, case.candidate))


def marks(case: Case, config: RefineConfig) -> bool:
    """Has lost or changed what a program finds the result by: `#### 7`, a box of LaTeX, a fence of code, a tag."""
    gold, said = ({*marked_results(text), *_FENCE_OR_TAG.findall(text)} for text in (case.gold, case.candidate))
    return config.require_key_facts and not gold <= said


def formulas(case: Case, config: RefineConfig) -> bool:
    """Has lost or changed a formula of the gold answer; where short answers count as right, one of theirs."""
    return config.require_key_facts and all(
        missing_formulas(each, case.candidate) for each in case.right or [case.gold]
    )


def choice(case: Case, config: RefineConfig) -> bool:
    """Chooses another of the options that the chat lists, or names several and chooses none."""
    chat, right = f"{case.context}\n{case.question}", case.right or [case.gold]
    return config.require_key_facts and offered(chat, right).grade(case.candidate, right) is False


_OF_FORM = (tags, empty, leak, echo, unchanged, repetition, language, length)
_IN_ORDER = (*_OF_FORM, key_facts, opposite, invented, marks, formulas, choice)
GUARDS: dict[str, Callable[[Case, RefineConfig], bool]] = {guard.__name__: guard for guard in _IN_ORDER}
"""The first that fires gives the reason."""


def fired_guard(case: Case, config: RefineConfig) -> str | None:
    """Why a text, without its thinking, cannot be used: the name of the first guard that fires; none if it can."""
    read = reader_of(case.gold, case.candidate, *case.right)
    texts = {name: read(getattr(case, name)) for name in ("question", "gold", "candidate", "context")}
    case = replace(case, right=tuple(map(read, case.right)), **texts)
    return next((name for name, fires in GUARDS.items() if fires(case, config)), None)


def _runs(words: list[str], length: int) -> Iterator[tuple[str, ...]]:
    """All `length` words that stand side by side."""
    return (tuple(words[i : i + length]) for i in range(len(words) - length + 1))


def _repeated(words: list[str], length: int) -> float:
    """The share of `words` that stand in a passage of `length` which was there before."""
    seen: set[tuple[str, ...]] = set()
    again = [False] * len(words)
    for i, passage in enumerate(_runs(words, length)):
        if passage in seen:
            again[i : i + length] = [True] * length
        seen.add(passage)
    return sum(again) / max(1, len(words))


def _spaced(text: str) -> str:
    """The words in lower case between single spaces, also at both ends, so that `in` compares whole words."""
    return f" {' '.join(word.casefold() for word in words(text))} "


def in_another_language(text: str, *known: str, least: float) -> bool:
    """Whether `text` makes every language that one of `known` may be in less likely than `least`. False where either
    cannot be told: `text` or all of `known` are a few words, or no language of `known` is likely."""
    said, *likely = map(likelihoods, (text, *known, "\n".join(known)))
    spoken = {language for shares in likely for language, share in shares.items() if share >= _PLAUSIBLE}
    sure = any(max(shares.values(), default=0.0) >= _SURE for shares in likely)
    told = sure and max(said.values(), default=0.0) >= _PLAUSIBLE
    return told and sum(share for language, share in said.items() if language in spoken) < least


def foreign_letters(text: str, *known: str) -> float:
    """The share of the letters of `text` whose script none of `known` has a letter of; 0 without letters."""
    scripts = _scripts(text)
    own = set().union(*(_scripts(sample) for sample in known))
    return sum(count for script, count in scripts.items() if script not in own) / max(1, scripts.total())


def _scripts(text: str) -> Counter[str]:
    """Letters by script, as the first word of a letter's Unicode name: `LATIN`, `CYRILLIC`, `CJK`, `HIRAGANA`."""
    # Compatibility forms folded: mathematical italics and full-width letters are Latin.
    letters = filter(str.isalpha, unicodedata.normalize("NFKC", text))
    names = (unicodedata.name(letter, "UNKNOWN").split(maxsplit=1)[0] for letter in letters)
    # Japanese writes in both, and its long vowels are `KATAKANA-HIRAGANA`.
    return Counter("HIRAGANA" if name.startswith("KATAKANA") else name for name in names)
