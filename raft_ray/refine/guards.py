"""Text-based guards that reject a rewrite or fused answer, regardless of its cosine similarity to the gold answer.

Each guard is a function in `GUARDS`. It takes a `Case` and the `refine` config, and returns True to reject.
"""

import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Container, Iterator
from dataclasses import replace

from raft_ray.config import RefineConfig
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.matching.code import marked_results
from raft_ray.matching.faq_parts import changes_address, reorders_steps
from raft_ray.matching.formulas import missing_formulas
from raft_ray.matching.item_lists import lists_same_items
from raft_ray.matching.key_facts import LETTER, TERSE_WORDS, canonical, contradicts, invented_facts, missing_facts
from raft_ray.matching.languages import is_english, likelihoods, reader_of
from raft_ray.matching.mixed_language import mixed_in_words
from raft_ray.matching.normalise import words
from raft_ray.matching.options import offered
from raft_ray.matching.right_answers import contains
from raft_ray.matching.sentences import split_yes_or_no
from raft_ray.models.templates import fill, literals
from raft_ray.models.thinking import without_thinking
from raft_ray.refine.judges import Case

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
_FIRST_PERSON = re.compile(r"\b(?:[Ww]e|[Oo]urs?|us|[Mm]y|me)\b|(?<![A-Z][a-z]{2} )\bI(?=['’]| [a-z])")
_PERSON_AND_WORD = re.compile(r"\b(?:[Yy]our?|[Mm]y|I) (?!can\b|have\b|need\b)[a-z]+")
_LEAK_AT_START = 3
_LEAK_ANYWHERE = 4
_MIN_PAIR_REPEATS = 3
_PASSAGE = 4
_QUESTION_MARK = re.compile("[?？؟]")
_STUTTER = re.compile(r"([^\W\d_]{1,4}?)\1{11,}")
_LENGTH_WORDS = 20
_SURE = 0.5
_PLAUSIBLE = 0.1


def empty(case: Case, _: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if it has no letter or digit."""
    return not any(map(str.isalnum, case.candidate))


def tags(case: Case, _: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if the original answer has thinking tags such as `<reasoning>`.

    Tagged text is stripped from rewrites, which would lose that content.
    """
    return without_thinking(case.gold) != case.gold.strip()


def leak(case: Case, config: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if it leaks parts of the prompt that generated it.

    Leaks are a label (`Reference answer:`), a preamble (`Here is the rewritten answer:`), a phrase in
    `refine.guards.leaks`, or text from the template.

    Short pieces of a template are ordinary language, so a piece needs three words to count at the start of the text
    (`Say it again`) and four elsewhere. Text from the question or gold answer is not a leak. Neither is the template's
    sentence around the gold answer (`The right answer is: {answer}.`), which the model is invited to use.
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
    """Returns True, rejecting a rewritten answer, if it repeats the question verbatim and the original does not."""
    if not _QUESTION_MARK.match(case.question.rstrip()[-1:]):
        return False
    question = _spaced(case.question)
    asked = question in _spaced(case.candidate)
    # Require a question mark here: a short question (`Why?`) can occur by chance, and a Spanish answer can have the
    # same words as its question.
    if asked and (len(question.split()) < _LEAK_ANYWHERE or not is_english(case.candidate)):
        asked = any(_spaced(said).endswith(question) for said in _QUESTION_MARK.split(case.candidate)[:-1])
    return asked and question not in _spaced(case.gold)


def unchanged(case: Case, _: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if it only repeats a terse original without forming a sentence."""
    gold = canonical(case.gold)
    count = len(gold.split()) - len(LETTER.findall(gold)) / 2
    return not case.right and count <= TERSE_WORDS and canonical(case.candidate) == gold


def repetition(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that is more repetitive than the gold answer.

    It detects repeated passages, a word pair that occurs three or more times and makes up at least a third of the text,
    and stuttering (`hahaha`). In scripts without spaces, two characters count as a word.
    """
    said, gold = canonical(case.candidate).split(), canonical(case.gold).split()
    size = 2 if 2 * sum(LETTER.match(word) is not None for word in said) > len(said) else 1
    pairs = Counter(_runs(said, 2 * size)) - Counter(_runs(gold, 2 * size))
    if any(count >= _MIN_PAIR_REPEATS and 2 * size * count * 3 >= len(said) for count in pairs.values()):
        return True
    if _repeated(said, _PASSAGE * size) > config.guards.repetition + _repeated(gold, _PASSAGE * size):
        return True
    return any(match.group() not in case.gold for match in _STUTTER.finditer(case.candidate))


def language(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate in a language or script that neither the question nor the gold answer uses.

    Outside English, a single new English word is enough.
    """
    known = (case.question, case.gold)
    if mixed_in_words(case.candidate, *known):
        return True
    return foreign_letters(case.candidate, case.context, *known) > config.guards.script or in_another_language(
        case.candidate, *known, least=config.guards.language
    )


def length(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that is much longer than the gold answer, or much shorter than a long gold answer."""
    text, gold = len(words(case.candidate)), len(words(case.gold))
    too_short = gold >= _LENGTH_WORDS and text < config.guards.shortest * gold
    return too_short or text > config.guards.longest * max(gold, _LENGTH_WORDS)


def key_facts(case: Case, config: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if it omits a key fact of the original, such as a number or name.

    The check applies only with `refine.require_key_facts`.
    """
    return config.require_key_facts and bool(missing_facts(case.gold, case.candidate, case.right))


def opposite(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that adds or removes a negation of the gold answer, which embeddings barely notice."""
    return config.require_key_facts and contradicts(case.gold, case.candidate)


def invented(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate with numbers or names that appear neither in the chat nor in a correct answer."""
    known = "\n".join((case.context, case.question, case.gold, *case.right))
    return config.refuse_invented and bool(invented_facts(known, case.candidate))


def marks(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that drops or changes a result marker: `#### 7`, a LaTeX box, a code fence or a tag."""
    gold, said = ({*marked_results(text), *_FENCE_OR_TAG.findall(text)} for text in (case.gold, case.candidate))
    return config.require_key_facts and not gold <= said


def formulas(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that drops or changes a formula of the gold answer.

    If the row lists short correct answers, keeping the formulas of any one of them is enough.
    """
    return config.require_key_facts and all(
        missing_formulas(each, case.candidate) for each in case.right or [case.gold]
    )


def choice(case: Case, config: RefineConfig) -> bool:
    """Returns True, rejecting a rewritten answer, if it picks a wrong one of the options that the prompt lists.

    Naming several options without choosing one is rejected too.
    """
    chat, right = f"{case.context}\n{case.question}", case.right or [case.gold]
    return config.require_key_facts and offered(chat, right).grade(case.candidate, right) is False


def changed_form(case: Case, config: RefineConfig) -> bool:
    """Rejects a candidate that changes an address or the order of steps.

    With `refine.by_kind`, it must also keep an opening Yes or No, and the order of an enumeration.
    """
    if not config.require_key_facts:
        return False
    if changes_address(case.gold, case.candidate) or reorders_steps(case.gold, case.candidate):
        return True
    if not config.by_kind:
        return False
    if split_yes_or_no(case.gold)[0] not in (None, split_yes_or_no(case.candidate)[0]):
        return True
    return lists_same_items(case.candidate, case.gold, is_ordered=True) is False


def speaker(case: Case, config: RefineConfig) -> bool:
    """With `refine.by_kind`, rejects an English candidate that changes who speaks to whom.

    It must keep the gold answer's "we" or "I", and must not take over the question's "your hours" or "my order".
    """
    if not config.by_kind:
        return False
    if _FIRST_PERSON.search(case.gold) and not _FIRST_PERSON.search(case.candidate):
        return True
    asked, gold, said = (
        {phrase.lower() for phrase in _PERSON_AND_WORD.findall(text)}
        for text in (case.question, case.gold, case.candidate)
    )
    return bool(asked & said - gold)


def graded_wrong(case: Case, config: RefineConfig) -> bool:
    """With `refine.by_kind`, rejects a sentence for a terse answer that the evaluation would grade as wrong."""
    if not (config.require_key_facts and config.by_kind) or answer_kind(case.gold) is not AnswerKind.facts:
        return False
    right = case.right or [case.gold]
    return not (contains(case.candidate, right) or any(lists_same_items(case.candidate, answer) for answer in right))


_OF_FORM = (tags, empty, leak, echo, unchanged, repetition, language, length)
_IN_ORDER = (*_OF_FORM, key_facts, opposite, invented, marks, formulas, choice, changed_form, speaker, graded_wrong)
GUARDS: dict[str, Callable[[Case, RefineConfig], bool]] = {guard.__name__: guard for guard in _IN_ORDER}
"""The guards by name, in the order in which they run. The first that fires is the rejection reason."""


def fired_guard(case: Case, config: RefineConfig, without: Container[str] = ()) -> str | None:
    """Runs the rule-based checks on a rewritten answer, and returns the name of the first that rejects it, or None.

    Thinking, such as `<think>...</think>`, must already be removed from the answer. The guards that `without` names
    are left out.
    """
    read = reader_of(case.gold, case.candidate, *case.right)
    texts = {name: read(getattr(case, name)) for name in ("question", "gold", "candidate", "context")}
    case = replace(case, right=tuple(map(read, case.right)), **texts)
    return next((name for name, fires in GUARDS.items() if name not in without and fires(case, config)), None)


def _runs(words: list[str], length: int) -> Iterator[tuple[str, ...]]:
    """Yields all word n-grams of the given length."""
    return (tuple(words[i : i + length]) for i in range(len(words) - length + 1))


def _repeated(words: list[str], length: int) -> float:
    """Returns the fraction of `words` covered by n-grams of the given length that already occurred earlier."""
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
    """Returns whether `text` is in a different language from all the `known` texts.

    Returns False if that cannot be determined: `text` or all of `known` are too short, or no language is likely.

    Args:
        least: the minimum probability that `text` must have of being in one of the plausible languages of `known`.
    """
    said, *likely = map(likelihoods, (text, *known, "\n".join(known)))
    spoken = {language for shares in likely for language, share in shares.items() if share >= _PLAUSIBLE}
    sure = any(max(shares.values(), default=0.0) >= _SURE for shares in likely)
    told = sure and max(said.values(), default=0.0) >= _PLAUSIBLE
    return told and sum(share for language, share in said.items() if language in spoken) < least


def foreign_letters(text: str, *known: str) -> float:
    """Returns the fraction of letters in `text` from scripts that no `known` text uses; 0 if it has no letters."""
    scripts = _scripts(text)
    own = set().union(*(_scripts(sample) for sample in known))
    return sum(count for script, count in scripts.items() if script not in own) / max(1, scripts.total())


def _scripts(text: str) -> Counter[str]:
    """Letters by script, as the first word of a letter's Unicode name: `LATIN`, `CYRILLIC`, `CJK`, `HIRAGANA`."""
    # Compatibility forms folded: mathematical italics and full-width letters are Latin.
    letters = filter(str.isalpha, unicodedata.normalize("NFKC", text))
    names = (unicodedata.name(letter, "UNKNOWN").split(maxsplit=1)[0] for letter in letters)
    # Count katakana as hiragana: Japanese uses both, and its long vowel mark is named `KATAKANA-HIRAGANA`.
    return Counter("HIRAGANA" if name.startswith("KATAKANA") else name for name in names)
