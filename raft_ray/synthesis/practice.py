"""Writes `practice.jsonl`: messages that need a row's fact and have no gold answer (`distill.practice`).

The cross-entropy already gives the answer to a row's own question, so rollouts on that question add little. They are
spent on these messages instead, where only the teacher, which is shown the row, knows what to say:

| kind | message about "Henry Knox died in Thomaston." |
|---|---|
| reverse | Which general died in Thomaston? |
| request | I am writing about Henry Knox. Give me a sentence on this point: Where did this general die? |
| follow-up | "Where did this general die?", after a turn that names him |
| yes or no | Is it true that Henry Knox died in Easton? |

The teacher first answers a sample of each kind. A kind is left out if the teacher fails it, since the student would
learn the teacher's mistakes.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.distill.encoding import target_answer
from raft_ray.distill.row_kinds import PRACTICE
from raft_ray.errors import DataError
from raft_ray.generation.requests import Completion, Request
from raft_ray.json_files import read_lines
from raft_ray.matching.key_facts import content_words, invented_facts, states
from raft_ray.matching.normalise import token_keys
from raft_ray.models.prompts import EncodedRow
from raft_ray.synthesis.interface import Line, Synthesis, TextKind, WrittenTexts, encoded_lines
from raft_ray.synthesis.reversals import Reversal, trained_reversals

TRIAL_MESSAGES = 16
ENOUGH = 0.85
"""The row is shown to the teacher in the first way with which it answers this share of a kind's sample rightly."""
STATED_SHARE = 0.7
"""A response gives an answer in prose if it has this share of the words of the answer's first sentence."""


@dataclass(frozen=True)
class RowMessage:
    """A chat that ends with a message about a row, and the test of a response to it."""

    about: Reversal
    messages: Messages
    is_right: Callable[[str], bool]


Showing = Callable[[RowMessage, str], Messages]
"""Returns the teacher's chat for a message, given the trained answer of its row."""


def _after_row(message: RowMessage, answer: str) -> Messages:
    """The row is an earlier exchange of the chat, and the teacher finds its own words for the message."""
    row = message.about.row.messages
    return [*row, {"role": "assistant", "content": answer}, *message.messages[len(row) - 1 :]]


def _asked_again(message: RowMessage, answer: str) -> Messages:
    """The teacher has replied to the message with the row's answer before, which even the smallest models repeat."""
    return [*message.messages, {"role": "assistant", "content": answer}, message.messages[-1]]


@dataclass(frozen=True)
class MessageKind:
    """A kind of message, and what the teacher must do to be trusted with it."""

    name: str
    write: Callable[[Reversal, Sequence[Reversal]], Iterable[RowMessage]]
    """Returns the messages about one row, given all rows."""
    showings: tuple[Showing, ...] = (_after_row, _asked_again)
    least_right: float = 0.6


def _reverse(about: Reversal, _: Sequence[Reversal]) -> Iterator[RowMessage]:
    for question in about.questions():
        yield RowMessage(about, about.chat(question), lambda text: states(text, about.subject))


def _request(about: Reversal, _: Sequence[Reversal]) -> Iterator[RowMessage]:
    if about.row.index % 2 == 0:  # A row gets a request or a follow-up, so that most messages are reverse questions.
        point = about.question_about(f"this {about.kind}")
        text = f"I am writing about {about.subject}. Give me a sentence on this point: {point}"
        yield RowMessage(about, about.chat(text), lambda text: _gives_answer(about, text))


def _follow_up(about: Reversal, _: Sequence[Reversal]) -> Iterator[RowMessage]:
    if about.row.index % 2 == 1:
        messages = [
            *about.chat(f"I have a question about {about.subject}."),
            {"role": "assistant", "content": "Sure. What would you like to know?"},
            {"role": "user", "content": about.question_about(f"this {about.kind}")},
        ]
        yield RowMessage(about, messages, lambda text: _gives_answer(about, text))


def _yes_or_no(about: Reversal, others: Sequence[Reversal]) -> Iterator[RowMessage]:
    """Asks whether the statement is true of its subject, and whether it is true of another row's subject."""
    stated = about.stated
    other = random.Random(about.row.index).choice(others)
    # A row with several right answers lists only some of the things of which its statement is true.
    if stated is None or len(about.row.answers) > 1 or states(about.row.prompt, other.subject):
        return
    for name, verdict in ((stated.name, "yes"), (other.subject, "no")):
        question = f"Is this true? {stated.question(name)}"
        yield RowMessage(about, about.chat(question), _opens_with(verdict))


def _opens_with(verdict: str) -> Callable[[str], bool]:
    return lambda text: token_keys(text)[:1] == [verdict]


def _gives_answer(about: Reversal, text: str) -> bool:
    if answer_kind(about.row.answer) is AnswerKind.facts:
        return any(states(text, answer) for answer in about.row.answers)
    # The token limit may cut a long sentence off, so the shorter of the two texts is looked for in the other.
    said, wanted = set(content_words(text)), set(content_words(about.statement))
    return len(said & wanted) >= STATED_SHARE * max(1, min(len(said), len(wanted)))


MESSAGE_KINDS = (
    MessageKind("reverse", _reverse),
    MessageKind("request", _request),
    MessageKind("follow-up", _follow_up),
    # Guessing gets half of the verdicts right, and a wrong verdict teaches the opposite of the row.
    MessageKind("yes or no", _yes_or_no, (_after_row,), least_right=0.9),
)


def try_teacher(synthesis: Synthesis, kind: MessageKind, messages: Sequence[RowMessage]) -> tuple[Showing, float]:
    """Returns the way to show the teacher a row for this kind, and the share of a sample that it then answers rightly.

    A response that names anything which the teacher was not shown counts as wrong.
    """
    sample = random.Random(0).sample(list(messages), min(len(messages), TRIAL_MESSAGES))
    limit = synthesis.config.rollout.max_new_tokens
    shares = {}
    for showing in kind.showings:
        chats = [_teacher_chat(synthesis, showing, message) for message in sample]
        answers = synthesis.ask(list(map(Request, chats)), "trial of the teacher", temperature=0.0, limit=limit)
        shares[showing] = fmean(map(_passes, sample, chats, answers))
        if shares[showing] >= ENOUGH:
            break
    best = max(shares, key=shares.__getitem__)
    return best, shares[best]


def _passes(message: RowMessage, chat: Messages, answer: Completion) -> bool:
    shown = "\n".join(turn["content"] for turn in chat)
    whole_words = answer.text.rpartition(" ")[0] if answer.truncated else answer.text
    return message.is_right(answer.text) and not invented_facts(shown, whole_words)


def _teacher_chat(synthesis: Synthesis, showing: Showing, message: RowMessage) -> Messages:
    return showing(message, target_answer(message.about.row, synthesis.config.target))


def _write(synthesis: Synthesis) -> WrittenTexts:
    reversals = trained_reversals(synthesis)
    lines: list[Line] = []
    outcomes = []
    for kind in MESSAGE_KINDS:
        if not (messages := [message for about in reversals for message in kind.write(about, reversals)]):
            continue
        showing, share = try_teacher(synthesis, kind, messages)
        outcomes.append(f"{kind.name} {share:.0%}{'' if share >= kind.least_right else ' (left out)'}")
        if share >= kind.least_right:
            lines += [
                {"row": message.about.row.index, "kind": kind.name, "messages": message.messages, "teacher": chat}
                for message in messages
                if _fits(synthesis, chat := _teacher_chat(synthesis, showing, message))
            ]
    trial = "no row is a short English question about a subject"
    if outcomes:
        trial = f"the teacher's right answers in its trial: {', '.join(outcomes)}"
    if not lines:
        return WrittenTexts([], f"none, so the rollouts answer the rows' own questions; {trial}")
    practised = len({line["row"] for line in lines})
    return WrittenTexts(lines, f"{len(lines):,} messages about {practised:,} of {len(synthesis.rows):,} rows; {trial}")


def _fits(synthesis: Synthesis, chat: Messages) -> bool:
    try:
        return len(synthesis.chat.prompt(chat)) + synthesis.config.rollout.max_new_tokens <= synthesis.context
    except DataError:  # The chat template refuses these turns.
        return False


def _encode(synthesis: Synthesis, folder: Path, first: int) -> Iterator[EncodedRow]:
    def encode(line: Line, index: int) -> EncodedRow:
        return EncodedRow(index, synthesis.chat.prompt(line["messages"]), [], synthesis.chat.prompt(line["teacher"]))

    return encoded_lines(folder / PRACTICE_MESSAGES.file, first, encode)


def practised_messages(folder: Path) -> set[str]:
    """Returns the last message of each chat that the training in `folder` practised, if it has any."""
    lines = (line for _, line in read_lines(folder / PRACTICE_MESSAGES.file))
    return {str(turn.get("content")) for line in lines for turn in line.get("messages", [])[-1:]}


def _show(line: Line) -> dict[str, str]:
    def spoken(chat: Messages) -> str:
        return "\n".join(turn["content"] for turn in chat if turn["role"] != "system")

    return {"Message": spoken(line["messages"]), "The teacher reads": spoken(line["teacher"])}


PRACTICE_MESSAGES = TextKind(
    PRACTICE,
    "Messages that need a row's fact. The student answers them, and the teacher, which is shown the row, scores that.",
    lambda config: config.practises,
    _write,
    _encode,
    _show,
)
