"""Writes the rewordings of a training by themselves. A run uses `actors.synthesis.written_texts` instead."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from actors.refine.stage1 import Progress
from raft_ray.config import Config
from raft_ray.data import RowTable
from raft_ray.generation.requests import Generate
from raft_ray.models import model_context, source
from raft_ray.models.chat import Chat
from raft_ray.runs.records import has_begun
from raft_ray.synthesis.interface import Synthesis, store_texts
from raft_ray.synthesis.rewording import (
    REWORDINGS,
    Rewordings,
    read_rewordings,
)


def training_rewordings(
    config: Config, chat: Chat, rows: RowTable, run_dir: Path, original: Callable[[], Generate], progress: Progress
) -> Rewordings:
    """Returns a training's reworded questions. They are written before its first step, and only read afterwards.

    Args:
        original: returns the original model, which it starts if necessary.

    Raises:
        RaftError: if the model fails, or the stored file is missing or damaged.
    """
    context = model_context(source(config.model), config.model)
    synthesis = Synthesis(config, chat, context, rows, lambda name: original(), lambda phase: progress)
    store_texts(REWORDINGS, synthesis, run_dir, has_begun=has_begun(run_dir))
    return read_rewordings(run_dir, len(rows))
