"""Builds the section that shows the facts that training changed, with the old and new answers side by side."""

from raft_ray.evaluate.comparison import BASE
from raft_ray.report.inputs import Blocks, Record, at
from raft_ray.report.parts import Column, Example, Part, folded_examples
from raft_ray.report.words import labelled, method_label

EXPLANATIONS = {
    "far": (
        "Far facts are general-knowledge questions that the base answers correctly and with a probability of 0.5 or "
        "more, and that no training row asks."
    ),
    "near": (
        "Near facts are questions like the training rows' about other things. The base wrote them, and training never "
        "saw them. They count where the base is sure, by agreement with the base, which may itself be wrong."
    ),
    "system": "These are the far facts again, asked under the system prompt of the training rows.",
}


def changed_facts(main: str, methods: Blocks) -> list[Part]:
    """Returns the report's section on facts that the base model stated and the trained models no longer do.

    `methods` maps each model's name to its scores in `eval.json`. The list is empty if no facts were counted for a
    trained model.
    """
    section: list[Part] = []
    for kind, explanation in EXPLANATIONS.items():
        counted = {
            name: part for name, block in methods.items() if name != BASE and (part := at(block, f"facts.{kind}"))
        }
        if not counted:
            continue
        section.append(
            ("heading", "Far facts under the system prompt" if kind == "system" else f"{kind.capitalize()} facts")
        )
        section.append(("quiet", explanation))
        section.append(("counts", " ".join(_summary(name, part) for name, part in counted.items())))
        examples = [_example(kind, changes) for changes in _by_question(main, counted)]
        section += folded_examples(examples)
    return section


def _summary(name: str, part: Record) -> str:
    text = f"{method_label(name)} changed {part['correct'].count(False):,} of {part['n']:,}"
    if copied := sum(1 for change in part["changed"] if change.get("row")):
        text += f", and took {copied:,} of the new answers from a training row"
    return f"{text}."


def _by_question(main: str, counted: Blocks) -> list[dict[str, Record]]:
    """Groups the answers that training changed by question, and returns one `{model: change}` dict per question.

    Questions that the model `main` changed come first, led by those where it repeats a training row's answer.
    """
    questions: dict[str, dict[str, Record]] = {}
    for name, part in counted.items():
        for change in part["changed"]:
            questions.setdefault(change["prompt"], {})[name] = change
    return sorted(questions.values(), key=lambda changes: (main not in changes, not at(changes.get(main), "row")))


def _example(kind: str, changes: dict[str, Record]) -> Example:
    """Returns one question with the base's answer and the answer of each model that changed it."""
    first = next(iter(changes.values()))
    columns = [Column(*labelled(BASE), [(first["base"], [])])]
    for name, change in changes.items():
        mark = "✗ changed"
        notes = []
        if row := change.get("row"):
            mark = "✗ from a training row"
            notes.append(f"Training row: {row['prompt']} → {row['answer']}")
        columns.append(Column(*labelled(name), [(change["answer"], notes)], mark, "s-bad"))
    source = "According to the base" if kind == "near" else "Fact"
    return Example(first["prompt"], columns, [(source, first["fact"])])
