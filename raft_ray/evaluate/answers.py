"""Stores a model's answers and measures their length, which often collapses when fine-tuning damages a model.

During an evaluation, answers are cached in `answers/MODEL.jsonl` of the run folder. Each line has the `answers` of one
engine call and, under `call`, a hash of everything that determines them. A resumed evaluation thus reuses finished
calls, but never the answers of another model, question or setting.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean, median
from typing import NamedTuple

from pydantic import StrictBool, StrictInt, TypeAdapter, ValidationError

from raft_ray.errors import RaftError
from raft_ray.matching.normalise import count_words
from raft_ray.storage.files import writing
from raft_ray.storage.json_files import append_lines, read_lines

FOLDER = "answers"


class SampledTokens(NamedTuple):
    """The token ids that an inference engine generated for one prompt, and whether the token limit cut them off."""

    token_ids: list[int]
    """The sampled ids verbatim, the end-of-turn token included if it was sampled."""
    truncated: bool
    """The token limit ended it, not the model."""


@dataclass(frozen=True)
class Answer:
    """A model's answer to one question. If the prompt does not fit the context, it is empty and counts as wrong."""

    text: str = ""
    token_ids: list[int] = field(default_factory=list)
    truncated: bool = False
    correct: bool = False
    """Whether the answer is right. Only set if it is graded immediately, as during training."""


def answer_lengths(answers: Sequence[Answer]) -> dict[str, float | int]:
    """Returns the answers' length statistics in words (`count_words`) and tokens (end-of-turn token included).

    Raises:
        ValueError: if `answers` is empty.
    """
    words = [count_words(answer.text) for answer in answers]
    return {
        "words_mean": fmean(words),
        "words_median": float(median(words)),
        "tokens_mean": fmean(len(answer.token_ids) for answer in answers),
        "n": len(answers),
    }


def truncated_shares(answers: Mapping[str, Sequence[Answer]]) -> dict[str, float]:
    """By kind of question, the share of the written answers that the token limit cut off; kinds without any are left
    out. Such an answer is scored as it stands, although its end may have been right, or wrong."""
    written = {kind: [one.truncated for one in given if one.token_ids] for kind, given in answers.items()}
    return {kind: fmean(cut) for kind, cut in written.items() if cut}


Calls = dict[str, list[SampledTokens]]
"""Maps the hash of an engine call to its answers, in prompt order."""
_COMPLETIONS = TypeAdapter(list[tuple[list[StrictInt], StrictBool]])


def answers_file(run_dir: Path, model: str) -> Path:
    """Returns the path of the JSONL file that caches a model's generated answers during an evaluation."""
    return run_dir / FOLDER / f"{model}.jsonl"


def read_kept(run_dir: Path, model: str) -> Calls:
    """Reads a model's cached answers. Raises `RaftError`, naming file and line, if they are malformed."""
    found: Calls = {}
    for where, line in read_lines(answers_file(run_dir, model)):
        try:
            found[str(line["call"])] = [SampledTokens(*one) for one in _COMPLETIONS.validate_python(line["answers"])]
        except (KeyError, ValidationError) as error:
            raise RaftError(f"{where}: no `call` with `answers` as token ids; repair or delete it") from error
    return found


def keep(run_dir: Path, model: str, calls: Calls) -> None:
    """Appends the answers of `calls` to a model's cache file. Raises `RaftError` if it cannot be written."""
    path = answers_file(run_dir, model)
    with writing(path):
        path.parent.mkdir(parents=True, exist_ok=True)
    append_lines(path, [{"call": call, "answers": answers} for call, answers in calls.items()])


def remove_answers(run_dir: Path, models: Iterable[str]) -> None:
    """Deletes these models' cached answers. Call it once their scores are in `eval.json`."""
    folder = run_dir / FOLDER
    for model in models:
        answers_file(run_dir, model).unlink(missing_ok=True)
    if not any(folder.rglob("*.jsonl")):
        shutil.rmtree(folder, ignore_errors=True)
