"""Reports how much of the earlier runs' rows a model still knows after it was taught more (`--from`)."""

from raft_ray.report.inputs import Blocks, Record, at
from raft_ray.report.parts import Column, Example, Part, folded_examples
from raft_ray.report.words import labelled

AIM = 0.95
"""The share of the earlier model's accuracy that should remain."""


def describe_earlier(block: Record | None) -> str | None:
    """Compares a model's right answers to the earlier runs' questions with the earlier model's, if any were asked."""
    if not (part := at(block, "earlier")):
        return None
    return (
        f"Of {part['n']:,} questions on the earlier rows, the model answers {sum(part['correct']):,} correctly. Before "
        f"this training it answered {sum(part['correct_before']):,}."
    )


def earlier_advice(block: Record | None) -> str | None:
    """Returns advice if a model has lost more of its accuracy on the earlier rows than `AIM` allows."""
    part = at(block, "earlier")
    if not part or sum(part["correct"]) >= AIM * sum(part["correct_before"]):
        return None
    return (
        f"The model kept {sum(part['correct']) / sum(part['correct_before']):.0%} of its accuracy on the earlier rows "
        f"(aim {AIM:.0%}): try more distill.earlier_rows, or train the base model on all rows together."
    )


def lost_answers(main: str, methods: Blocks) -> list[Part]:
    """Returns the report's section on the earlier questions that the model `main` no longer answers correctly."""
    if not (summary := describe_earlier(methods.get(main))):
        return []
    examples = [
        Example(
            lost["prompt"],
            [
                Column("Before this training", "base", [(lost["before"], [])]),
                Column(*labelled(main), [(lost["answer"], [])], "✗ wrong", "s-bad"),
            ],
            [("Answer", lost["gold"])],
        )
        for lost in methods[main]["earlier"]["lost"]
    ]
    return [("counts", summary), *folded_examples(examples)]
