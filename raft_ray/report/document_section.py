"""Reports what a model has learned from its documents, and lists the passages that were not covered or not learned."""

from collections import defaultdict
from pathlib import Path

from raft_ray.data.run_tables import DOCUMENTS_TEST
from raft_ray.documents.store import SUMMARY, TEST, describe_rows
from raft_ray.report.inputs import Blocks, Record, Run, at
from raft_ray.report.parts import Bar, Column, Example, Figure, Part, drawn, folded_examples
from raft_ray.report.words import format_percent, labelled
from raft_ray.storage.json_files import read_json, read_lines

SHOWN_PASSAGES = 100


def describe_open_book(main: str, methods: Blocks) -> str | None:
    """Compares a model's accuracy with that of the base which reads each question's context, if that was measured."""
    ceiling = at(methods.get("base"), "open_book.accuracy")
    accuracy = at(methods.get(main), "domain.accuracy")
    if ceiling is None or accuracy is None or main == "base":
        return None
    text = f"With the passage in view, the base answers {format_percent(ceiling)} of the test questions correctly."
    if not ceiling:
        return text
    return f"{text} Without the passage, the trained model reaches {format_percent(accuracy / ceiling)} of that score."


def documents_section(run: Run) -> list[Part]:
    """Returns the report's section on documents. It is empty for a run without documents or contexts."""
    parts: list[Part] = []
    if comparison := describe_open_book(run.main, run.evaluation):
        parts += [("counts", comparison), *drawn(_scores(run.evaluation))]
    if not (run.folder / SUMMARY).exists():
        return parts
    summary = read_json(run.folder / SUMMARY)
    parts.append(("counts", f"{summary['read']}. {describe_rows(summary)}."))
    parts += [("advice", notice) for notice in summary["notices"]]
    uncovered = [_example(passage, []) for passage in summary["passages"] if not passage["rows"]]
    for heading, examples in (("without a question", uncovered), ("that were not learned", _unlearned(run, summary))):
        if examples:
            parts.append(("heading", f"Passages {heading}: {len(examples):,} of {len(summary['passages']):,}"))
            parts += folded_examples(examples[:SHOWN_PASSAGES])
    return parts


def _scores(methods: Blocks) -> Figure:
    shares = [(*labelled(name), at(block, "domain.accuracy")) for name, block in methods.items()]
    shares.append(("Base with the passage", labelled("base")[1], methods["base"]["open_book"]["accuracy"]))
    bars = [Bar(name, css, format_percent(share), share) for name, css, share in shares if share is not None]
    return Figure("Accuracy on the test questions", "the base with the passage in view is the ceiling", bars=bars)


def _unlearned(run: Run, summary: Record) -> list[Example]:
    """Returns the passages of which most held-out questions were missed. A user's own test names no passages."""
    correct = at(run.evaluation.get(run.main), "domain.correct") or []
    is_held_out = Path(str(run.setting("data.test"))).name in (DOCUMENTS_TEST, TEST)
    if not is_held_out or len(correct) != len(summary["test_passages"]):
        return []
    questions = [line["question"] for _, line in read_lines(run.folder / TEST)]
    grades = defaultdict(list)
    for passage, question, is_right in zip(summary["test_passages"], questions, correct, strict=True):
        grades[passage].append((question, is_right))
    missed = {passage: [question for question, is_right in own if not is_right] for passage, own in grades.items()}
    return [
        _example(summary["passages"][passage], own)
        for passage, own in missed.items()
        if 2 * len(own) > len(grades[passage])
    ]


def _example(passage: Record, missed: list[str]) -> Example:
    column = Column("Passage", "base", [(passage["text"], [])])
    return Example(f"{passage['topic']} ({passage['where']})", [column], [("Missed", question) for question in missed])
