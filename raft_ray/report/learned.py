"""Says where a run's test questions came from, and lists the training rows that the model did not learn."""

from raft_ray.compat.old_evaluations import describe_frames
from raft_ray.report.earlier_answers import describe_earlier
from raft_ray.report.inputs import Blocks, Record, at
from raft_ray.report.parts import UNFOLDED, Column, Example, Part, folded_examples
from raft_ray.report.words import labelled


def describe_questions(block: Record | None) -> str | None:
    """Says where the test questions behind a model's scores came from. Returns None if they came from a test file."""
    questions = at(block, "questions") or {}
    if questions.get("source") == "held_out":
        return f"The test questions are {questions['n']:,} of the table's rows, which were held out of the training."
    if questions.get("source") == "trained":
        return (
            "The test questions are the trained ones, since no other wording was written. They show what was "
            "memorised; name people's own questions in data.test to measure more."
        )
    if questions.get("source") != "reworded":
        return None
    rows = questions.get("rows", questions["n"])
    text = f"The test questions ask {rows:,} of the trained rows in wordings that the training did not use."
    return f"{text} {describe_frames(block or {}) or 'A model wrote them.'}"


def learning_notes(block: Record) -> list[str]:
    """Returns the terminal's lines on a model's test questions and on the rows that it did not learn."""
    notes = [describe_questions(block), describe_earlier(block)]
    if unlearned := wrong_as_written(block):
        places = ", ".join(miss["where"] for miss in unlearned[:UNFOLDED])
        more = f" and {len(unlearned) - UNFOLDED:,} more, which the report lists" if unlearned[UNFOLDED:] else ""
        notes.append(f"Not learned: {places}{more}.")
    return [note for note in notes if note]


def unlearned_rows(main: str, methods: Blocks) -> list[Part]:
    """Returns the report's section on the trained rows that the model `main` answers wrongly, if any were asked."""
    if not (recall := at(methods.get(main), "recall")):
        return []
    lists = {
        "Wrong as written": wrong_as_written(methods[main]),
        "Right as written, but wrong in a new wording": [miss for miss in recall["missed"] if miss["recalled"]],
    }
    section: list[Part] = [("quiet", "`raft-ray eval RUN eval.table_rows=N` asks more rows of a larger table.")]
    for heading, missed in lists.items():
        examples = [_example(main, miss) for miss in missed]
        section.append(("heading", f"{heading}: {len(missed):,} of {recall['n']:,} asked"))
        section += folded_examples(examples)
    return section


def wrong_as_written(block: Record) -> list[Record]:
    """Returns the training rows that a model answered wrongly in their own wording, from its scores in `eval.json`."""
    return [miss for miss in at(block, "recall.missed") or [] if not miss["recalled"]]


def _example(main: str, miss: Record) -> Example:
    column = Column(*labelled(main), [(miss["answer"], [])], "✗ wrong", "s-bad")
    return Example(miss["prompt"], [column], [(f"Answer in {miss['where']}", miss["gold"])])
