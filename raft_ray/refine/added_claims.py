"""The guard that refuses a rewrite or fused answer with a claim that neither the gold answer nor the chat makes.

The entailment guard (`raft_ray.refine.meaning`) checks that the gold answer follows from the candidate. This guard
checks the other direction, and spends time in the NLI model only on sentences that have new words.
"""

from __future__ import annotations

import re

from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.matching.languages import may_be_english
from raft_ray.matching.sentences import sentences_of_any_script, split_sentences, split_yes_or_no, statements
from raft_ray.models.entailment import NliModel, nearest_premise, nli_model
from raft_ray.refine.judges import Case
from raft_ray.refine.key_facts import content_words

ADDED_CLAIM = "added_claim"
MIN_SUPPORT = 0.1
"""A sentence is an added claim below this probability of entailment. Loose paraphrases often score well under 0.5."""
STEM_LETTERS = 5
"""Words that begin with the same letters, up to this number, count as forms of one word."""

_FRAMING_WORDS = "the correct answer to your question"
_COURTESY = re.compile(
    r"(?i)(?:sure|certainly|of course|absolutely|no problem|hello|hi(?: there)?|good luck"
    r"|(?:that(?: is|'s) a )?(?:good|great) question|(?:I )?hope (?:this|that) helps|(?:I(?: am|'m) )?happy to help"
    r"|thank(?:s| you)(?: for (?:asking|your question))?"
    r"|(?:please )?let (?:me|us) know if you (?:have|need)[\w ]{0,40})(?:[.!,] *|$)"
    r"|(?:here|follow these)\b[\w' ]{0,60}:$"
)


def added_claim(case: Case, model: str | None) -> str | None:
    """Returns `ADDED_CLAIM` if a sentence of the candidate is supported by nothing in its row, and otherwise `None`.

    Code and formulas are left to the other guards. The NLI model reads only English, so in other languages an added
    sentence is recognised by its words.

    Args:
        case: the candidate, with its question and gold answer.
        model: the name of the NLI model. Without one, English texts are not checked.
    """
    kind = answer_kind(case.gold)
    if kind is AnswerKind.formal:
        return None
    known = _stems("\n".join((case.context, case.question, case.gold, *case.right, _FRAMING_WORDS)))
    if not may_be_english(case.gold if kind is AnswerKind.prose else f"{case.question} {case.gold}"):
        sentences = sentences_of_any_script(case.candidate)
        return ADDED_CLAIM if any(_is_spare(sentence, case, known, 0.5) for sentence in sentences) else None
    if model is None:
        return None
    for sentence in statements(split_yes_or_no(case.candidate)[1]):
        courtesy = _COURTESY.match(sentence)
        claim = sentence[courtesy.end() :] if courtesy else sentence
        if _stems(claim) <= known:
            continue
        # The NLI model finds that stock phrases, such as "Booking is recommended", follow from almost any offer.
        if _is_spare(claim, case, known, 1.0) or not _is_supported(claim, case, nli_model(model)):
            return ADDED_CLAIM
    return None


def _is_supported(claim: str, case: Case, model: NliModel) -> bool:
    """Returns whether `claim` follows from the gold answer, read with the chat or as its closest sentence alone."""
    gold = statements(case.gold)
    chat = nearest_premise(split_sentences(f"{case.context}\n{case.question}"), claim)
    premises = (f"{chat} {nearest_premise(gold, claim)}", nearest_premise(gold, claim, 1))
    return any(model.entailment(premise, claim) >= MIN_SUPPORT for premise in premises)


def _is_spare(sentence: str, case: Case, known: set[str], min_new_share: float) -> bool:
    """Returns whether a sentence consists of new words, and the rest of the candidate gives the gold answer without it.

    Args:
        known: the stems of all words in the row.
        min_new_share: the share of the sentence's words that must be new.
    """
    if len(sentences_of_any_script(case.candidate)) <= len(sentences_of_any_script(case.gold)):
        return False
    words = _stems(sentence)
    gold = _stems(case.gold)
    rest = _stems(case.candidate.replace(sentence, " "))
    return len(words - known) >= max(2, min_new_share * len(words)) and len(gold & rest) >= 0.8 * len(gold)


def _stems(text: str) -> set[str]:
    return {word[:STEM_LETTERS] for word in content_words(text)}
