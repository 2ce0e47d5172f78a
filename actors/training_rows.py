"""Encodes the rows of one training: the table, its rewordings, and the rehearsal's prompts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from actors.distill.reference_trial import try_references, with_turns
from actors.refine.rehearsal_prompts import original_model, rehearsal_prompts
from actors.refine.reworded_rows import training_rewordings
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, tell
from raft_ray import data
from raft_ray.checks.preflight import MANY, Prepared, check_targets
from raft_ray.config import Config, ShowReference
from raft_ray.distill.encoding import encode, encode_rewordings
from raft_ray.distill.order import RowOrder
from raft_ray.distill.reference import FILE as REFERENCE_FILE
from raft_ray.distill.reference import ReferenceTrial, read_reference_trial
from raft_ray.distill.rehearsal import encode_prompts, read_answers
from raft_ray.models import load_chat
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.printable import plain
from raft_ray.refine.generation import Generate
from raft_ray.runs.records import has_begun


@dataclass
class TrainingRows:
    """The token ids that a training reads, and their order."""

    encoded: EncodedRows
    order: RowOrder
    reference: ReferenceTrial | None
    """How well the teacher follows the reference answer, if that was measured."""
    unfit: list[data.BadRow]
    """The rows that keep their gold answer, because the refined one does not fit."""

    def write_records(self, run_dir: Path) -> None:
        """Writes `teacher.json` and `gold_rows.jsonl`, or removes those of an earlier start."""
        if self.reference:
            self.reference.write(run_dir)
        else:
            (run_dir / REFERENCE_FILE).unlink(missing_ok=True)
        path = run_dir / "gold_rows.jsonl"
        path.unlink(missing_ok=True)
        if self.unfit:
            data.write_bad_rows(self.unfit, path)
            tell([f"{len(self.unfit)} rows keep their gold answer, listed in {path}"])


def encode_training_rows(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, root: Path, run_dir: Path, phase: str
) -> TrainingRows:
    """Returns the rows of the training in `run_dir`, which is the run folder `root` or lies inside it."""
    learner = config.learner
    order = RowOrder(
        len(rows),
        learner.global_batch_size,
        learner.epochs,
        config.run.seed,
        learner.max_steps,
        chat_starts=rows.chat_starts(config.data),
    )
    check_targets(config, rows)
    reference = _reference_trial(config, prepared, rows, bars, root, run_dir)
    encoding = with_turns(config, reference.turns) if reference else config
    encoded, unfit = encode(
        encoding, prepared.folder, bars.over(f"{phase}, rows", rows, len(rows), MANY), prepared.tokens
    )
    with original_model(config, root) as original:
        if rehearsal := config.distill.rehearsal.rows:
            rehearsed = _rehearsal(config, prepared, bars, root, run_dir, len(rows), original)
            encoded.extend(rehearsed.values())
            order = order.with_rehearsal(len(rehearsed), rehearsal, config.distill.rehearsal.every)
        if config.distill.rewordings:
            for row in _reworded(encoding, prepared, rows, bars, run_dir, original):
                encoded.add_wording(row)
    return TrainingRows(encoded, order, reference, unfit)


def _reference_trial(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, root: Path, run_dir: Path
) -> ReferenceTrial | None:
    """Returns how well the teacher follows the reference. A training that has begun keeps its earlier result."""
    if not config.shows_reference:
        return None
    chooses = config.teacher.reference is ShowReference.auto
    if has_begun(run_dir):
        stored = read_reference_trial(run_dir)
        if stored or not chooses:
            return stored
    elif config.teacher.reference is ShowReference.template:
        # With nothing to choose, the rate is one of stage 1's measurements of the teacher.
        refine = prepared.scope.of(config).refine
        if not (refine.enabled and refine.gap and rows.fused):
            return None
    bars.update("Trial of the teacher", 0, 1)
    trial = try_references(config, prepared.folder, rows, root)
    bars.update("Trial of the teacher", 1, 1)
    console.print(f"The teacher follows the reference in {plain(trial.describe())}", highlight=False)
    tell(filter(None, [trial.warning()]))
    return trial


def _reworded(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, run_dir: Path, original: Callable[[], Generate]
) -> Iterator[EncodedRow]:
    """Returns the training rows in the other wordings of their questions."""
    chat = load_chat(prepared.folder, config.model)
    found = training_rewordings(config, chat, rows, run_dir, original, bars.track("Stage 2: rewordings"))
    count = sum(map(len, found.values()))
    console.print(f"Rewordings: {count:,} passed, for {len(found):,} of {len(rows):,} questions", highlight=False)
    return encode_rewordings(config, prepared.folder, rows, found)


def _rehearsal(
    config: Config,
    prepared: Prepared,
    bars: Bars,
    root: Path,
    run_dir: Path,
    first: int,
    original: Callable[[], Generate],
) -> dict[int, EncodedRow]:
    """The rehearsal rows of a training, numbered from `first` on."""
    chat, tokens = load_chat(prepared.folder, config.model), config.distill.rehearsal.max_new_tokens
    prompts, told = rehearsal_prompts(config, chat, prepared.context, root, run_dir, bars.track, original)
    if told:
        console.print(f"Rehearsal: {plain(told)}", highlight=False)
    answers, scored = read_answers(run_dir) if config.keeps_answers else None, not config.uses_replay
    room = {"context": prepared.context, "max_new_tokens": tokens}
    return encode_prompts(prompts, chat, **room, first=first, answers=answers, scored=scored)
