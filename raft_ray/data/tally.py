"""Counts the changes made while reading a source, and formats them as notices for the user."""

from collections import Counter
from enum import StrEnum


class Tally(StrEnum):
    """The events counted while reading a data set, such as merging consecutive replies or dropping a row.

    Each value is the text of a notice to the user, to which the count is added.
    """

    chats = "chats"
    examples = "examples"
    closing = "closing messages without a reply are dropped"
    joined = "consecutive replies are joined"
    context = "replies with a weight of 0, inside a prompt or before the first question are context only"
    not_last = "earlier replies are context only; data.turns=all makes examples of them"
    marked_bad = "rows that `label` or `kto_tag` marks as bad are left out"
    unanswerable = "questions without an answer are left out"
    prompts_alone = "prompts have no answer, and only the teacher teaches them; data.columns.answer=NAME names one"
    unsolved = "problems that stage 1 has not solved are left out"
    chosen = "preference rows give their `chosen` answer, and `rejected` is not used"
    thinking = "answers are trained with their reasoning as thinking"
    reasoning_dropped = "the reasoning of answers is left out; model.thinking=true trains on it as thinking"
    formatted = "texts with chat markers are split into their messages"
    choices_shown = "the choices are listed below questions that do not show them"
    whole_list = "lists are read whole, as one answer; if any one item is right, set data.columns.answers to the field"
    alternatives = "lists are read as accepted answers, and only the first is trained; a list in `output` is read whole"
    json_answer = "answers that are objects are read as JSON; data.columns.answer=FIELD.PART reads one part"
    null_keys = "null keys are left out of answers, since Arrow adds those of other rows; JSON text keeps them"
    context_dropped = "a `context` that repeats the answer is left out; naming it in data.columns.input keeps it"
    context_is_answer = "prompts have a `context` that repeats the answer; remove it unless the model should copy it"


def describe_tally(tally: Counter[Tally]) -> list[str]:
    """Returns notices that tell the user what was changed or dropped while reading data, one per nonzero count.

    Example:
        >>> describe_tally(Counter({Tally.chats: 1, Tally.examples: 3, Tally.closing: 1}))
        ['1 chat gave 3 examples', 'closing messages without a reply are dropped (1)']
    """
    chats, examples = tally[Tally.chats], tally[Tally.examples]
    lines = [f"{chats:,} chat{'s' * (chats != 1)} gave {examples:,} example{'s' * (examples != 1)}"] if chats else []
    for kind in Tally:
        if tally[kind] and kind not in (Tally.chats, Tally.examples):
            fact, separator, fix = kind.value.partition("; ")
            lines.append(f"{fact} ({tally[kind]:,}){separator}{fix}")
    return lines
