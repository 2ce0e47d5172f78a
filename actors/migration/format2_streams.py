"""Gives a training of format 2 its table of streams, which may have reverse questions and practice."""

from dataclasses import replace
from pathlib import Path

from omegaconf import OmegaConf

from raft_ray.config import Response, settings
from raft_ray.config.resume import stored_settings
from raft_ray.config.streams import Stream
from raft_ray.runs.records import has_begun
from raft_ray.synthesis.catalogue import write_streams

_ORDER = ("rehearsal", "neighbours", "earlier")
"""The streams that format 2 had beside the removed ones, in the order in which it numbered their rows."""


def store_streams(training: Path, original: Path) -> None:
    """Writes `streams.json` into the folder of a training that has begun, so that it keeps its checkpoint's rows.

    Args:
        original: the training's `config.yaml` of format 2, which has the removed keys.
    """
    if not has_begun(training):
        return
    config, old = stored_settings(training), OmegaConf.create(settings.read(original))
    table, *others = config.plan.streams
    streams = [stream for name in _ORDER for stream in others if stream.name == name]
    if rows := int(OmegaConf.select(old, "distill.reversals", default=0)):
        streams.append(Stream(name="reversals", rows=rows, cross_entropy=rows / table.rows))
    rows = int(OmegaConf.select(old, "distill.practice.rows", default=0))
    # The file is empty if the teacher failed its trial. The rollouts then answered the table's own questions.
    has_failed = (file := training / "practice.jsonl").exists() and not file.stat().st_size
    if rows and config.plan.shows_reference and not has_failed:
        table = replace(table, response=Response.none)
        practice = Stream(
            name="practice",
            rows=rows,
            response=Response.sampled,
            max_new_tokens=config.rollout.max_new_tokens,
            cross_entropy=0.0,
            kl=float(old.distill.practice.weight),
        )
        streams.append(practice)
    write_streams([table, *streams], training)
