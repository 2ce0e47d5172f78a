"""What the evaluations of earlier releases hold that today's do not, and what they lack."""

from collections.abc import Mapping
from typing import Any

REVERSE_QUESTIONS: dict[str, Any] = {
    "name": "use",
    "path": "use.accuracy",
    "label": "accuracy on reverse questions",
    "heading": ("Domain", "reverse"),
    "grades": "correct",
    "sample": "{n:,} reverse questions",
    "of_domain": True,
    "explanation": "A reverse question gives a row's answer and asks for its subject. Only release 0.3.0 asked them.",
}
"""The fields of the measure that only release 0.3.0 took."""
OWN_MMLU: dict[str, Any] = {
    "name": "mmlu",
    "path": "mmlu.*.accuracy",
    "label": "MMLU *",
    "heading": ("MMLU", "*"),
    "grades": "correct",
    "relative": True,
    "sample": "{n:,} MMLU questions *",
}
"""The fields of MMLU as releases up to 0.4 took it without lm-eval. The star stands for the number of examples."""


def upgrade_evaluation(evaluation: dict[str, Any]) -> bool:
    """Adds, in place, the fields that an `eval.json` of format 1 lacks, and returns whether it was one."""
    methods = evaluation.get("methods")
    if not isinstance(methods, dict) or not all(map(_is_format_1, methods.values())):
        return False
    for block in methods.values():
        if block.get("ifeval"):
            block["ifeval"].setdefault("samples", 1)
        block.setdefault("truncated", {"general": block["length"]["truncated"]})
    return True


def _is_format_1(block: Any) -> bool:
    return isinstance(block, dict) and isinstance(block.get("length"), dict) and "truncated" in block["length"]


def framed_questions(block: Mapping[str, Any]) -> int:
    """Returns how many of a model's test questions stood in fixed frames, which releases up to 0.3.0 asked."""
    part = block.get("questions") or {}
    return int(part["n"] - part["by_model"]) if "by_model" in part else 0


def has_frames(blocks: Mapping[str, Mapping[str, Any]]) -> bool:
    """Returns whether any model's stored scores are of questions in fixed frames."""
    return any(framed_questions(block) > 0 for block in blocks.values())


def describe_frames(block: Mapping[str, Any]) -> str | None:
    """Returns the report's sentence on a model's questions in fixed frames, or None if it had none."""
    count = framed_questions(block)
    return f"{count:,} of them keep the row's own words inside a frame, which makes them easier." if count else None


def with_measures_of(first: Mapping[str, Any], line: dict[str, Any]) -> dict[str, Any]:
    """Returns the part of a validation's `line` that the `first` line of its training has too.

    A training that an earlier release began is thus judged to its end by the same measures.
    """
    return {key: value for key, value in line.items() if key in first}
