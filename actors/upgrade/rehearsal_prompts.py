"""Writes the rehearsal prompts of a training by themselves. A run uses `actors.synthesis.written_texts` instead."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

from actors.refine.stage1 import Progress
from actors.synthesis.written_texts import provide_texts, writer_key, writing_models
from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.data import RowTable
from raft_ray.data.chats.messages import Messages
from raft_ray.generation.requests import Generate
from raft_ray.models.chat import Chat
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rehearsal import read_prompts
from raft_ray.synthesis.rehearsal_writer import REHEARSAL


def rehearsal_prompts(
    config: Config,
    chat: Chat,
    context: int,
    root: Path,
    run_dir: Path,
    track: Callable[[str], Progress],
    original: Callable[[], Generate] | None = None,
) -> tuple[list[Messages], str]:
    """Returns the general prompts on which training keeps the model close to the original, and a line to print.

    They are generated and saved in `run_dir` if necessary. Raises `RaftError` if that fails.

    Args:
        root: the run folder that holds the cache.
        original: an `original_model` that the caller shares with other work; by default one is started here.
    """
    with nullcontext(original) if original else original_model(config, root) as model:
        synthesis = Synthesis(config, chat, context, RowTable(), lambda name: model(), track, writer_key(config, chat))
        summary = provide_texts(REHEARSAL, synthesis, root, run_dir)
    return read_prompts(run_dir, config.distill.rehearsal.count), summary


@contextmanager
def original_model(config: Config, root: Path) -> Iterator[Callable[[], Generate]]:
    """Yields a function that returns a text generator backed by the model before fine-tuning.

    The vLLM engine's actors start at the first call, and end when the context exits.
    """
    with writing_models(config, root) as model:
        yield partial(model, SELF)
