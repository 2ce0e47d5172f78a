"""Reports what a model has learned from its documents, and lists the passages that were not covered or not learned."""

from collections import defaultdict

from raft_ray.documents.store import ROWS, SUMMARY, describe_rows
from raft_ray.report.inputs import Blocks, Record, Run, at
from raft_ray.report.parts import Bar, Column, Example, Figure, Part, drawn, folded_examples
from raft_ray.report.words import format_percent, labelled
from raft_ray.storage.json_files import read_json, read_lines

SHOWN_PASSAGES = 100
HELD_OUT = "document_test.jsonl"
"""The test questions of a stored run that held some of its written rows out."""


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
    for heading, examples in (("without a question", uncovered), ("with missed questions", _unlearned(run, summary))):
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
    """Returns the passages about which questions were missed."""
    scores = run.evaluation.get(run.main)
    contexts = {line["answer"]: line["teacher_context"] for _, line in read_lines(run.folder / ROWS)}
    missed = defaultdict(list)
    for each in at(scores, "recall.missed") or []:
        missed[contexts.get(each["gold"])].append(each["prompt"])
    held = [line for _, line in read_lines(run.folder / HELD_OUT)]
    correct = at(scores, "domain.correct") or []
    if str(run.setting("data.test")).endswith((HELD_OUT, "documents:test")) and len(held) == len(correct):
        for line, is_right in zip(held, correct, strict=True):
            missed[line["teacher_context"]] += [] if is_right else [line["question"]]
    found = ((passage, missed[f"{passage['topic']}\n\n{passage['text']}"]) for passage in summary["passages"])
    return [_example(passage, questions) for passage, questions in found if questions]


def _example(passage: Record, missed: list[str]) -> Example:
    column = Column("Passage", "base", [(passage["text"], [])])
    return Example(f"{passage['topic']} ({passage['where']})", [column], [("Missed", question) for question in missed])
