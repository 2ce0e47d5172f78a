"""Writes or reads the reworded questions of one training (`raft_ray.refine.rewording`)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from actors.refine.stage1 import Progress
from raft_ray.config import Config
from raft_ray.data import RowTable
from raft_ray.files import writing
from raft_ray.models.chat import Chat
from raft_ray.refine.embed import make_embedder
from raft_ray.refine.generation import Generate
from raft_ray.refine.rewording import Rewordings, can_reword, read_rewordings, reword_questions, write_rewordings
from raft_ray.runs.records import has_begun

SPARE_TOKENS = 12
"""A rewording may have this many more tokens than the longest question."""


def training_rewordings(
    config: Config, chat: Chat, rows: RowTable, run_dir: Path, original: Callable[[], Generate], progress: Progress
) -> Rewordings:
    """Returns a training's reworded questions. They are written before its first step, and only read afterwards.

    Args:
        original: returns the original model, which it starts if necessary.

    Raises:
        RaftError: if the model fails, or the stored file is missing or damaged.
    """
    if has_begun(run_dir):
        return read_rewordings(run_dir, len(rows))
    found: Rewordings = {}
    if short := list(filter(can_reword, rows)):
        limit = SPARE_TOKENS + max(len(chat.content(row.prompt)) for row in short)
        found = reword_questions(
            short,
            original(),
            make_embedder(config.refine.embedder),
            count=config.distill.rewordings,
            max_new_tokens=limit + (config.rollout.max_new_tokens if config.model.thinking else 0),
            batch=config.refine.batch,
            seed=config.run.seed,
            progress=progress,
        )
    with writing(run_dir):
        run_dir.mkdir(parents=True, exist_ok=True)
    write_rewordings(run_dir, found)
    return found
