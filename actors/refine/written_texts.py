"""Gives `raft_ray.synthesis` its models on the cluster, and stores what they write for a training.

    Synthesis ── CachedGenerate ── EnginePool ── RefineEngine      one model at a time, started at its first request

Stage 1's cache keeps every text, for a run that is resumed and for all rows of a comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, lru_cache
from pathlib import Path

from actors.refine.engines import identity, single_model
from actors.refine.shared_cache import cache_actor
from actors.runtime.cluster import here
from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.errors import ResumeError
from raft_ray.evaluate.versions import VLLM
from raft_ray.models.chat import Chat
from raft_ray.refine.cache import CachedGenerate
from raft_ray.refine.generation import Generate
from raft_ray.runs.folders import is_comparison
from raft_ray.runs.records import has_begun, write_event
from raft_ray.synthesis.interface import Synthesis, TextKind, store_texts
from raft_ray.synthesis.rehearsal_writer import REHEARSAL, changed_source


@contextmanager
def writing_models(config: Config, root: Path) -> Iterator[Callable[[str], Generate]]:
    """Yields a function that returns a model by its name. A model ends when another is asked for, so that each can
    have the whole GPU. `root` is the run folder that holds the cache."""
    with ExitStack() as stack, ExitStack() as running:
        store = cache(lambda: stack.enter_context(cache_actor(root, "refine")))

        @lru_cache(maxsize=1)
        def model(name: str) -> Generate:
            running.close()
            generate = running.enter_context(single_model(config, name, str(root)))
            return CachedGenerate(generate, identity(config, name), store(), "rehearsal", scope="rehearsal")

        yield model


def writer_key(config: Config, chat: Chat) -> list[object]:
    """Returns what identifies the original model and its engine in the user's cache."""
    return [identity(config, SELF), chat.prompt([{"role": "user", "content": "?"}]), VLLM, config.rollout.num_gpus > 0]


def provide_texts(kind: TextKind, synthesis: Synthesis, root: Path, run_dir: Path) -> str:
    """Generates and stores a training's texts of one `kind` if necessary, and returns a line to print, or "".

    Raises:
        RaftError: as `store_texts` does, and if the source of a comparison's rehearsal prompts has changed.
    """
    if summary := store_texts(kind, synthesis, run_dir, has_begun=has_begun(run_dir)):
        write_event(run_dir, kind.name, "driver", here(), summary)
        return summary
    notice = changed_source(synthesis, run_dir) if kind is REHEARSAL else ""
    if notice and is_comparison(root):  # Its other trainings would take the new prompts.
        raise ResumeError(f"distill.rehearsal.prompts: {notice}; put them back, or start anew with --run-dir")
    return notice
