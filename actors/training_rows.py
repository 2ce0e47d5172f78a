"""Encodes the rows of one training: the table, and the texts that a model writes for it."""

from bisect import bisect_left
from dataclasses import dataclass, replace
from pathlib import Path

from actors.distill.reference_trial import try_references, with_turns
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, tell
from raft_ray import data
from raft_ray.checks.preflight import MANY, Prepared
from raft_ray.config import Config, ShowReference
from raft_ray.config.streams import Stream
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import RowOrder, mix_domains
from raft_ray.distill.reference import FILE as REFERENCE_FILE
from raft_ray.distill.reference import ReferenceTrial, read_reference_trial
from raft_ray.models.prompts import EncodedRows
from raft_ray.runs.records import has_begun
from raft_ray.synthesis.catalogue import encode_stream, training_streams, write_streams
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rewording import encoded_wordings
from raft_ray.system.printable import plain


@dataclass
class TrainingRows:
    """The tokenised examples of one training, and the order in which its steps use them."""

    encoded: EncodedRows
    order: RowOrder
    streams: list[Stream]
    """The streams that have examples, beginning with the user's table."""
    reference: ReferenceTrial | None
    """How well the teacher follows the reference answer, if that was measured."""
    unfit: list[data.BadRow]
    """The rows that keep their gold answer, because the refined one does not fit."""

    def write_records(self, run_dir: Path) -> None:
        """Saves the streams, how well the teacher follows reference answers, and which refined answers were too long.

        The files are `streams.json`, `teacher.json` and `gold_rows.jsonl`. If there is nothing to record in one, its
        old copy is removed.
        """
        if not has_begun(run_dir):
            write_streams(self.streams, run_dir)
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
    table, *others = training_streams(config, run_dir, has_begun=has_begun(run_dir))
    table, starts = replace(table, lacks_answers=rows.unanswered > 0), rows.chat_starts(config.data)
    chats = [bisect_left(starts, own.stop) - bisect_left(starts, own.start) for own in rows.domains.values()]
    shares = [config.data.domains[name].share for name in rows.domains]
    order = RowOrder(
        len(rows),
        learner.global_batch_size,
        learner.epochs,
        config.run.seed,
        learner.max_steps,
        chat_starts=starts,
        stream=table,
        mix=mix_domains(chats, shares, learner.global_batch_size),
    )
    reference = _reference_trial(config, prepared, rows, bars, root, run_dir) if table.scored else None
    encoding = with_turns(config, reference.turns) if reference else config
    encoded, unfit = encode(
        encoding, prepared.folder, bars.over(f"{phase}, rows", rows, len(rows), MANY), prepared.tokens
    )
    encoded.domain_rows = rows.domains
    streams = [table]
    for stream in others:
        first = len(encoded)
        encoded.extend(encode_stream(stream, texts, run_dir, first))
        if count := len(encoded) - first:
            streams.append(stream)
            order = order.with_stream(stream, count)
    if config.distill.rewordings:
        for row in encoded_wordings(replace(texts, config=encoding), run_dir):
            encoded.add_wording(row)
    return TrainingRows(encoded, order, streams, reference, unfit)


def _reference_trial(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, root: Path, run_dir: Path
) -> ReferenceTrial | None:
    """Measures how well the teacher reproduces the correct answer when its prompt contains that answer.

    Returns None if the config needs no such measurement. A training that has begun keeps its earlier result.
    """
    if not config.plan.shows_reference:
        return None
    if config.teacher.reference is ShowReference.context or rows.unanswered:
        return None
    if any(teacher.is_served for teacher in config.plan.teachers) or any(config.plan.domain_teachers.values()):
        return None  # The trial loads one model for all rows.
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
