"""Finds the rows of an earlier run (`run.earlier`) that still hold after a new table, and records a run's own rows.

A new row takes the place of an earlier row that asks the same question. The earlier row is then neither rehearsed nor
tested, since its answer would work against the new one.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from raft_ray.config import Config, OnBadRow, RefineConfig, Teaches
from raft_ray.config.resume import stored_settings
from raft_ray.data import Row, RowTable, read_table
from raft_ray.data.chats.messages import Messages
from raft_ray.data.contradictions import comparable
from raft_ray.data.taught_rows import (
    MAX_ROWS,
    SYSTEM_FILE,
    Taught,
    TaughtRow,
    as_rows,
    read_taught,
    shared_system_prompt,
)
from raft_ray.distill.encoding import target_answer
from raft_ray.errors import ConfigError, DataError, ModelError
from raft_ray.generation.embed import make_embedder, unit_vectors
from raft_ray.storage.files import home, write_whole
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.rewording import FILE as REWORDINGS_FILE
from raft_ray.synthesis.same_question import changed_question, named_things
from raft_ray.synthesis.subjects import can_reword

MIN_SIMILARITY = 0.7
"""The least cosine between two wordings of one question."""
SHOWN_REPLACEMENTS = 5
SHOWN_CHARACTERS = 80


@dataclass(frozen=True)
class EarlierRun:
    """The rows and test questions of an earlier run that no new row replaces."""

    kept: Taught = field(default_factory=Taught)
    replaced: list[tuple[Row, Row]] = field(default_factory=list)
    """Each earlier row whose answer has changed, with the new row."""
    repeated: int = 0
    """The number of earlier rows that the new table has too, with the same answer."""
    alike: list[tuple[Row, Row]] = field(default_factory=list)
    """Each kept earlier row that may ask the same as a new row with another answer, with that new row."""
    changes_system: bool = False
    """The new rows have another system prompt than the earlier ones."""

    def notices(self) -> Iterator[str]:
        for old, new in self.replaced[:SHOWN_REPLACEMENTS]:
            yield (
                f"{new.where} replaces the earlier answer to {_quoted(old.prompt)}: {_quoted(old.answer)} becomes "
                f"{_quoted(new.answer)}"
            )
        if more := len(self.replaced[SHOWN_REPLACEMENTS:]):
            yield f"further earlier answers that new rows replace: {more:,}"
        for old, new in self.alike[:SHOWN_REPLACEMENTS]:
            yield (
                f"{new.where} resembles the earlier question {_quoted(old.prompt)}, and both rows are kept; to replace "
                "the earlier answer, copy its question"
            )
        if more := len(self.alike[SHOWN_REPLACEMENTS:]):
            yield f"further earlier questions that new rows resemble: {more:,}"
        if self.changes_system:
            yield (
                "the new rows have another system prompt than the earlier ones, which keep theirs and are not "
                "replaced; to change it for all rows, train them anew without --from"
            )
        if self.repeated:
            yield (
                f"the new table repeats {self.repeated:,} of the earlier rows, which are trained again; a table of the "
                "new rows alone takes less time"
            )


def _quoted(text: str) -> str:
    line = " ".join(text.split())
    return f'"{line[:SHOWN_CHARACTERS]}{"..." if line[SHOWN_CHARACTERS:] else ""}"'


def read_earlier_run(config: Config, new_rows: RowTable) -> EarlierRun:
    """Reads the rows of `run.earlier`, and compares them with `new_rows`. The result is empty without that key.

    Raises:
        ConfigError, DataError: if the earlier run or its rows cannot be read.
    """
    if config.run.earlier is None:
        return EarlierRun()
    folder = home(config.run.earlier)
    if not (folder / "config.yaml").is_file():
        raise ConfigError(f"run.earlier={folder}: no such run folder; put that run back, or name another")
    taught = read_taught(folder) or _from_sources(folder)
    old_rows = as_rows(taught.rows)
    same, alike = _same_questions(config, taught.rows, new_rows)
    changed = {
        index: new for index, new in same.items() if comparable(new.answer) != comparable(old_rows[index].answer)
    }

    questions = taught.questions
    if changed:
        asked_rows = _asked_rows(config, as_rows(questions), old_rows)
        questions = [question for question, index in zip(questions, asked_rows, strict=True) if index not in changed]
    return EarlierRun(
        Taught([row for index, row in enumerate(taught.rows) if index not in same], questions),
        [(old_rows[index], new) for index, new in changed.items()],
        len(same) - len(changed),
        [(old, new) for old, new in alike if old.index not in same],
        shared_system_prompt(old_rows) != shared_system_prompt(new_rows.sample(MAX_ROWS)),
    )


def _chat_key(messages: Messages, wording: str | None = None) -> tuple[str, ...]:
    *context, last = (message["content"] for message in messages)
    return tuple(map(comparable, (*context, wording or last)))


def _same_questions(
    config: Config, taught: Sequence[TaughtRow], new_rows: RowTable
) -> tuple[dict[int, Row], list[tuple[Row, Row]]]:
    """Maps the index of each earlier row whose question a new row asks, perhaps in other words, to that new row.

    The NLI model takes "change my password" for "reset my password". So two questions are the same only if they also
    name the same things. The second result has the pairs of rows that only the model takes for one.
    """
    by_wording: dict[tuple[str, ...], list[int]] = {}
    for index, row in enumerate(taught):
        for wording in row.trained:
            by_wording.setdefault(_chat_key(row.messages, wording), []).append(index)
    same = {index: new for new in new_rows for index in by_wording.get(_chat_key(new.messages), ())}
    alike: list[tuple[Row, Row]] = []

    old_rows = list(filter(can_reword, as_rows(taught)))
    others = [new for new in filter(can_reword, new_rows.sample(MAX_ROWS)) if _chat_key(new.messages) not in by_wording]
    if config.data.teaches is Teaches.skill or not (old_rows and others):
        return same, alike
    for new, cosines in zip(others, _cosines(config.refine, others, old_rows), strict=True):
        old = old_rows[cosines.argmax()]
        if (
            cosines.max() >= MIN_SIMILARITY
            and old.messages[:-1] == new.messages[:-1]
            and _asks_same(config.refine, old, new)
        ):
            if named_things(old.prompt) == named_things(new.prompt):
                same.setdefault(old.index, new)
            elif comparable(old.answer) != comparable(new.answer):
                alike.append((old, new))
    return same, alike


def _asks_same(config: RefineConfig, old: Row, new: Row) -> bool:
    try:
        return changed_question(old.prompt, old.answer, new.prompt, config.entailment_model) is None
    except ModelError:  # Without the NLI model, only the trained wordings are recognised.
        return False


def _asked_rows(config: Config, questions: Sequence[Row], rows: Sequence[Row]) -> Iterator[int | None]:
    """Yields the index of the row that each test question asks for: the most similar row that has its answer."""
    if not questions:
        return
    by_answer: dict[str, list[int]] = {}
    for row in rows:
        by_answer.setdefault(comparable(row.answer), []).append(row.index)
    for question, cosines in zip(questions, _cosines(config.refine, questions, rows), strict=True):
        candidates = [index for answer in question.answers for index in by_answer.get(comparable(answer), ())]
        yield candidates[cosines[candidates].argmax()] if candidates else None


def _cosines(config: RefineConfig, rows: Sequence[Row], others: Sequence[Row]) -> np.ndarray:
    """Returns the similarity of every pair of questions, [rows, others]."""
    embed = make_embedder(config.embedder)
    rows_ND, others_MD = (unit_vectors(embed, [row.prompt.lower() for row in each]) for each in (rows, others))
    return rows_ND @ others_MD.T


def _from_sources(folder: Path) -> Taught:
    """Reads the rows of a run that has not stored them, from its refined rows or the sources that its config names."""
    config = stored_settings(folder)
    data = replace(config.data, on_bad_row=OnBadRow.skip)
    source = str(folder / "refined") if (folder / "refined").is_dir() else data.train
    try:
        rows = read_table(source, data, split="train", thinking=config.model.thinking)
        test = read_table(data.test, data, split="test") if data.test else RowTable()
    except DataError as error:
        raise DataError(
            f"{folder}: has no copy of its rows, so they must be where that run read them ({error})"
        ) from error
    return _taught_by(config, rows.sample(MAX_ROWS), test.sample(MAX_ROWS), folder)


def _taught_by(config: Config, rows: Sequence[Row], test: Sequence[Row], folder: Path) -> Taught:
    # Lines without a `question` are of a release that did not check whether its rewordings ask the same.
    lines = {(line.get("row"), line.get("question")): line for _, line in read_lines(folder / REWORDINGS_FILE)}
    taught = []
    for row in rows:
        line = lines.get((row.index, row.prompt), {})
        wordings = [row.messages[-1]["content"], *line.get("questions", ())]
        trained = dict.fromkeys(wordings, target_answer(row, config.target)) | line.get("answers", {})
        taught.append(TaughtRow(row.messages, row.answers, trained))
    return Taught(taught, [TaughtRow(row.messages, row.answers) for row in test or rows if not row.is_unanswerable])


def record_taught(config: Config, rows: RowTable, test: Sequence[Row] | None, earlier: Taught, run_dir: Path) -> None:
    """Stores the rows, test questions and system prompt of a finished training, with those of the `earlier` runs.

    Without a test, the rows themselves are stored as questions.
    """
    sample = rows.sample(MAX_ROWS)
    own = _taught_by(config, sample, test or (), run_dir)
    questions = {_chat_key(each.messages): each for each in (*earlier.questions, *own.questions)}
    if system := shared_system_prompt(sample):
        write_whole(run_dir / SYSTEM_FILE, system)
    Taught([*earlier.rows, *own.rows], list(questions.values())).write(run_dir)
