"""Encodes the rows of one training: the table, and the texts that a model writes for it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from actors.distill.reference_trial import try_references, with_turns
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, tell
from raft_ray import data
from raft_ray.checks.preflight import MANY, Prepared
from raft_ray.config import Config, ShowReference
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import RowOrder
from raft_ray.distill.reference import FILE as REFERENCE_FILE
from raft_ray.distill.reference import ReferenceTrial, read_reference_trial
from raft_ray.distill.row_kinds import row_kinds
from raft_ray.models.prompts import EncodedRows
from raft_ray.printable import plain
from raft_ray.runs.records import has_begun
from raft_ray.synthesis.catalogue import wanted_kinds
from raft_ray.synthesis.interface import Synthesis, TextKind


@dataclass
class TrainingRows:
    """The tokenised examples of one training, and the order in which its steps use them."""

    encoded: EncodedRows
    order: RowOrder
    reference: ReferenceTrial | None
    """How well the teacher follows the reference answer, if that was measured."""
    unfit: list[data.BadRow]
    """The rows that keep their gold answer, because the refined one does not fit."""

    def write_records(self, run_dir: Path) -> None:
        """Saves how well the teacher follows reference answers, and which refined answers were too long to use.

        The files are `teacher.json` and `gold_rows.jsonl`. If there is nothing to record in one, its old copy is
        removed.
        """
        if self.reference:
            self.reference.write(run_dir)
        else:
            (run_dir / REFERENCE_FILE).unlink(missing_ok=True)
        path = run_dir / "gold_rows.jsonl"
        path.unlink(missing_ok=True)
        if self.unfit:
            data.write_bad_rows(self.unfit, path)
            tell([f"{len(self.unfit)} rows keep their gold answer, listed in {path}"])


def encode_rows_and_texts(
    prepared: Prepared, texts: Synthesis, bars: Bars, root: Path, run_dir: Path, phase: str
) -> TrainingRows:
    """Tokenises the training set and the texts that were written for it, and fixes their order.

    `run_dir` is the training's folder, which is the run folder `root` or lies inside it.
    """
    config, rows, learner = texts.config, texts.rows, texts.config.learner
    order = RowOrder(
        len(rows),
        learner.global_batch_size,
        learner.epochs,
        config.run.seed,
        learner.max_steps,
        chat_starts=rows.chat_starts(config.data),
    )
    reference = _reference_trial(config, prepared, rows, bars, root, run_dir)
    encoding = with_turns(config, reference.turns) if reference else config
    encoded, unfit = encode(
        encoding, prepared.folder, bars.over(f"{phase}, rows", rows, len(rows), MANY), prepared.tokens
    )
    for kind in wanted_kinds(texts.config):
        order = add_written_rows(kind, replace(texts, config=encoding), run_dir, encoded, order)
    return TrainingRows(encoded, order, reference, unfit)


def _reference_trial(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, root: Path, run_dir: Path
) -> ReferenceTrial | None:
    """Measures how well the teacher reproduces the correct answer when its prompt contains that answer.

    Returns None if the config needs no such measurement. A training that has begun keeps its earlier result.
    """
    if not config.shows_reference:
        return None
    if config.teacher.reference is ShowReference.context:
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


def add_written_rows(
    kind: TextKind, synthesis: Synthesis, folder: Path, encoded: EncodedRows, order: RowOrder
) -> RowOrder:
    """Tokenises the synthetic texts of one `kind` saved in `folder`, and adds them to the training set `encoded`.

    Returns the batch order with the new examples scheduled. Reworded questions are attached to existing examples, and
    leave `order` unchanged.
    """
    first = len(encoded)
    rows = kind.encode(synthesis, folder, first)
    for name, row_kind in row_kinds(synthesis.config).items():
        if row_kind.source == kind.name:
            encoded.extend(replace(row, kind=name) for row in rows)
            count = len(encoded) - first
            return order.with_rehearsal(count, min(count, row_kind.rows), row_kind.every, name)
    for row in rows:
        encoded.add_wording(row)
    return order
