"""What a model wrote, and how long it is: one that fine-tuning has damaged often answers everything in three words.

While an evaluation goes on, its answers are kept in `answers/MODEL.jsonl` of the run folder. A line has the `answers`
of one call of the engine under `call`, the hash of everything that decides them. So an evaluation that goes on takes
calls as they are, and no answer of another model, question or setting.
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
from raft_ray.files import writing
from raft_ray.json_files import append_lines, read_lines
from raft_ray.matching.normalise import count_words

FOLDER = "answers"


class SampledTokens(NamedTuple):
    """What an engine wrote after one prompt."""

    token_ids: list[int]
    """The sampled ids verbatim, the end-of-turn token included if it was sampled."""
    truncated: bool
    """The token limit ended it, not the model."""


@dataclass(frozen=True)
class Answer:
    """A prompt without room in the context stays unanswered, which counts as wrong."""

    text: str = ""
    token_ids: list[int] = field(default_factory=list)
    truncated: bool = False
    correct: bool = False
    """Where it was judged at once, as while a method trains."""


def answer_lengths(answers: Sequence[Answer]) -> dict[str, float | int]:
    """Words (`count_words`) and tokens (end-of-turn token included). Raises `ValueError` where there is no answer."""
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
"""By call, its answers, in the order of its prompts."""
_COMPLETIONS = TypeAdapter(list[tuple[list[StrictInt], StrictBool]])


def answers_file(run_dir: Path, model: str) -> Path:
    """Where a model's answers are kept."""
    return run_dir / FOLDER / f"{model}.jsonl"


def read_kept(run_dir: Path, model: str) -> Calls:
    """All that is kept of a model. Raises `RaftError`, which names file and line, for what cannot be read."""
    found: Calls = {}
    for where, line in read_lines(answers_file(run_dir, model)):
        try:
            found[str(line["call"])] = [SampledTokens(*one) for one in _COMPLETIONS.validate_python(line["answers"])]
        except (KeyError, ValidationError) as error:
            raise RaftError(f"{where}: no `call` with `answers` as token ids; repair or delete it") from error
    return found


def keep(run_dir: Path, model: str, calls: Calls) -> None:
    """Keep the answers of some calls. Raises `RaftError` for what cannot be written."""
    path = answers_file(run_dir, model)
    with writing(path):
        path.parent.mkdir(parents=True, exist_ok=True)
    append_lines(path, [{"call": call, "answers": answers} for call, answers in calls.items()])


def remove_answers(run_dir: Path, models: Iterable[str]) -> None:
    """Remove what is kept of these models, once `eval.json` says what follows from it."""
    folder = run_dir / FOLDER
    for model in models:
        answers_file(run_dir, model).unlink(missing_ok=True)
    if not any(folder.rglob("*.jsonl")):
        shutil.rmtree(folder, ignore_errors=True)
