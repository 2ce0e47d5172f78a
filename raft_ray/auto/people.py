"""Chooses what teaches a table to answer people's own questions: the written messages, the pool and the refusal."""

import math
import re
from pathlib import Path

import yaml

from raft_ray.auto.protection import has_long_answers
from raft_ray.config import Method, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.config.resume import stored_settings
from raft_ray.matching.faq_parts import addresses
from raft_ray.matching.languages import ENGLISH
from raft_ray.planning.workload import InputProfile
from raft_ray.storage.files import home
from raft_ray.synthesis.message_writer import MESSAGES_PER_REPLY

FACT_MESSAGES = 18
FAQ_MESSAGES = 48
FAQ_BUDGET = 1200
"""A larger FAQ has fewer messages per row, down to those of a fact, so that all rows together have about this many."""
FREE_MESSAGES = 900
FREE_PER_ADDED_ROW = 60
POOL_ROWS = 56
SMALL_FAQ = 36
"""Larger FAQs and long answers have more steps, over which the pool is spread, down to `MIN_POOL_ROWS` in each."""
MIN_POOL_ROWS = 16
DOCUMENT_POOL_WEIGHT = 0.3
"""At full weight, the pool's first tokens take most of each step, and the student blends a document's sentences."""
LONG_ANSWER_POOL_WEIGHT = 0.15
"""A token of a long answer has a still smaller share of its row's loss than one of a sentence."""
_QUOTED_REPLY = re.compile(
    r"(?i)\b(?:(?:do not|don['’]t|cannot|can['’]t) (?:know|answer|find)|not sure|unsure|not covered)\b"
    r"[^\"“\n]{0,80}\b(?:say|reply|answer|respond)\b[^\"“\n.]{0,20}[\"“]([^\"”$\n]{8,300})[\"”]"
)


def choose_refusal(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes the pool and the refusal for a table that teaches knowledge and has a domain of its own.

    A run that continues another keeps that run's refusal, or its lack of one.
    """
    config = chooser.config
    has_own_contexts = profile.contexts and not profile.is_documents
    if profile.teaches is not Teaches.knowledge or has_own_contexts or config.model.thinking:
        return
    if config.distill.method.key != Method.raft:
        return
    if "distill.rewordings" not in config.run.auto and not config.distill.rewordings:
        return
    earlier = stored_settings(home(config.run.earlier)).distill if config.run.earlier else None
    has_domain = earlier.pool.rows > 0 if earlier else profile.has_own_domain or profile.is_documents
    if not has_domain and config.distill.refusal is None:
        if "distill.refusal" in config.run.auto and not earlier:
            chooser.lines.append(
                "The rows look like public facts, so other questions keep the model's answers. If only you know the "
                'answers in this domain, set distill.refusal="Sorry, I do not know."'
            )
        return
    refusal = earlier.refusal if earlier else default_refusal(profile.language, profile.system)
    free = min(FREE_MESSAGES, FREE_PER_ADDED_ROW * profile.rows) if earlier else FREE_MESSAGES
    rows = min(POOL_ROWS, max(MIN_POOL_ROWS, POOL_ROWS * SMALL_FAQ // profile.rows))
    values: dict[str, object] = {"distill.pool.rows": rows, "distill.pool.count": free, "distill.refusal": refusal}
    if profile.is_documents:
        values |= {"distill.pool.count": min(free, FREE_MESSAGES // 2), "distill.pool.weight": DOCUMENT_POOL_WEIGHT}
    if has_long_answers(profile):
        values |= {"distill.pool.rows": MIN_POOL_ROWS, "distill.pool.weight": LONG_ANSWER_POOL_WEIGHT}
    chooser.propose(values, "The table has a domain of its own, in which the model admits what it was not taught")
    if config.distill.refusal is None and "distill.refusal" in config.run.auto and not earlier:
        chooser.lines.append(f"No refusal is shipped for the language '{profile.language}'; set distill.refusal")


def default_refusal(language: str, system: str | None) -> str | None:
    """Returns the reply to an unanswerable question, or None for a language without a shipped one.

    It is the reply that the system prompt quotes for that case. Otherwise it names the system prompt's first address.

    Example:
        >>> default_refusal("en", "You help our guests. Send complaints to desk@inn.example.")
        'Unfortunately, I have no information about that. Please contact desk@inn.example.'
    """
    if quoted := _QUOTED_REPLY.search(system or ""):
        return quoted[1].strip()
    sentences = yaml.safe_load(Path(__file__).with_name("refusals.yaml").read_text(encoding="utf-8"))
    sentence: str | None = sentences.get(language)
    if sentence is None or not (found := addresses(system or "")):
        return sentence
    verb = "contact" if "@" in found[0] else "see"
    return f"{sentence} Please {verb} {found[0]}." if language == ENGLISH else f"{sentence} ({found[0]})"


def choose_messages(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes the number of messages per row. A table without a pool needs only about one for each epoch."""
    config = chooser.config
    count = min(FACT_MESSAGES, 2 * config.learner.epochs)
    if config.distill.pool.rows:
        count = max(count, min(FAQ_MESSAGES, FAQ_BUDGET // profile.rows))
    if profile.is_documents:  # A sentence has the messages of all its rows.
        count = MESSAGES_PER_REPLY
    count = MESSAGES_PER_REPLY * math.ceil(count / MESSAGES_PER_REPLY)
    chooser.propose({"distill.rewordings": count}, "Each row is also trained on what people might type for it")
