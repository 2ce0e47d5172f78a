"""Recognises the record shapes of other trainers and data sets, and gives them the fields that `record` reads."""

from collections import Counter
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.data.tables.record import field_for, is_nothing, named_fields, parsed_list
from raft_ray.data.tally import Tally
from raft_ray.storage.json_files import Unusable

DOCUMENT_FIELDS = {"text", "content", "document", "body", "page_content"}
DOCUMENT = "is a plain document, and training needs questions with answers"
"""The reason for which a document is refused."""


def why_left_out(record: dict[str, Any], columns: ColumnsConfig) -> Tally | None:
    """Returns the reason to skip a record that is marked as bad, unsolved or unanswerable, otherwise None."""
    named = named_fields(columns)
    marks = {name.lower(): value for name, value in record.items() if name not in named}
    label, tag = (str(marks.get(name)).strip().lower() for name in ("label", "kto_tag"))
    has_answer = field_for(record, columns, "answer") or field_for(record, columns, "messages")
    if has_answer and (label == "false" or tag in ("false", "0")):
        return Tally.marked_bad
    if marks.get("refused") == Tally.unsolved.name and "fused" in marks:
        return Tally.unsolved
    return Tally.unanswerable if marks.get("is_impossible") is True else None


def check_trainable_text(record: dict[str, Any], columns: ColumnsConfig) -> None:
    """Raises `Unusable` for a record with audio or video, and for a plain document."""
    for kind in ("audio", "video"):
        media = parsed_list(record.get(f"{kind}s") or record.get(kind))
        # A URL that the text does not refer to is harmless.
        if media and (not isinstance(media, str) or f"<{kind}>" in str(record)):
            raise Unusable(f"has {kind}, which is not trained on; leave the row out")
    is_question = any(field_for(record, columns, key) for key in ("prompt", "messages", "answer"))
    if not is_question and DOCUMENT_FIELDS & set(map(str.lower, record)):
        raise Unusable(f"{DOCUMENT} (fields there: {', '.join(record)})")


def with_answer(record: dict[str, Any], columns: ColumnsConfig, tally: Counter[Tally]) -> dict[str, Any]:
    """Fills in the answer of a reinforcement learning or preference row that has no answer field.

    The answer is verl's `reward_model.ground_truth`, or the preferred one of two responses. Other rows are returned
    unchanged.
    """
    if columns.answer or field_for(record, columns, "answer"):
        return record
    chat = field_for(record, columns, "messages")
    before = parsed_list(record[chat]) if chat else []
    if not isinstance(before, list) or (before and _role(before[-1]) in ("assistant", "gpt")):
        return record
    if (truth := record.get("reward_model.ground_truth")) is not None:
        truth = record.get("reward_model.ground_truth.target", truth)
        return record | {"answer": str(truth) if type(truth) in (int, float) else truth}
    if is_nothing(chosen := record.get("chosen")):
        return record
    tally[Tally.chosen] += 1
    messages = [chosen] if isinstance(chosen, dict) else parsed_list(chosen)
    if not (isinstance(messages, list) and all(map(_role, messages))):
        return record | {"answer": chosen}
    if any(_role(message) in ("user", "human") for message in messages):  # It repeats the prompt.
        return record | {chat or "messages": messages}
    if chat:
        return record | {chat: before + messages}
    return record | {"answer": messages}


def history_pairs(value: Any) -> list[dict[str, Any]]:
    """Returns Alpaca's `history`, a list of questions with their answers, as messages. Raises `Unusable`."""
    pairs = parsed_list(value)
    if isinstance(pairs, list) and all(map(_role, pairs)):
        return pairs
    if not (isinstance(pairs, list) and all(isinstance(pair, list) and len(pair) == 2 for pair in pairs)):
        raise Unusable("field 'history' is not a list of [question, answer] pairs")
    roles = ("user", "assistant")
    return [{"role": role, "content": text} for pair in pairs for role, text in zip(roles, pair, strict=True)]


def _role(message: Any) -> Any:
    return (message.get("role") or message.get("from")) if isinstance(message, dict) else None
