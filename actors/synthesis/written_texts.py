"""The stage between refining and training, in which models write a training's other texts (`raft_ray.synthesis`).

    Synthesis ── CachedGenerate ── EnginePool ── EngineActor      one model at a time, started at its first request

Stage 1's cache keeps every text, for a run that is resumed and for all rows of a comparison.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from pathlib import Path
from typing import Unpack

from actors.generation.engines import single_model
from actors.generation.shared_cache import cache_actor
from actors.runtime.cluster import here
from actors.runtime.progress import Bars
from actors.runtime.terminal import print_lines
from raft_ray.checks.preflight import Prepared, check_targets
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.data import RowTable
from raft_ray.errors import ResumeError
from raft_ray.evaluate.versions import VLLM
from raft_ray.generation.cache import CachedGenerate, Counts, Store
from raft_ray.generation.named_models import generator_identity, shared_identity
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.models import load_chat
from raft_ray.models import source as model_source
from raft_ray.models.chat import Chat
from raft_ray.refine.schema import with_targets
from raft_ray.review.corrected_texts import corrected_source
from raft_ray.runs.folders import is_comparison
from raft_ray.runs.records import has_begun, write_event
from raft_ray.synthesis.catalogue import training_streams, wanted_sources
from raft_ray.synthesis.interface import Synthesis, TextSource, store_texts
from raft_ray.synthesis.rehearsal_writer import REHEARSAL, changed_source

_SCOPE = "rehearsal"


def synthesise(config: Config, plan: Prepared, rows: RowTable, bars: Bars, root: Path, run_dir: Path) -> Synthesis:
    """Has the texts that `config` wants written into `run_dir`, and returns their `Synthesis`, whose models have ended.

    `run_dir` is the training's folder, which is the run folder `root` or lies inside it. The result has those of
    `rows` on which `config` trains.
    """
    rows = with_targets(rows, config)
    check_targets(config, rows)
    chat = load_chat(plan.folder, config.model)
    writer = writer_config(config)
    with writing_models(writer, root) as model:
        synthesis = Synthesis(config, chat, plan.context, rows, model, earlier_rows=plan.earlier.rows)
        for source in wanted_sources(config, training_streams(config, run_dir, has_begun=has_begun(run_dir))):
            writing = replace(
                synthesis, track=lambda name: bars.track(f"Synthesis: {name}"), cache_key=writer_key(writer, chat)
            )
            if summary := provide_texts(corrected_source(source, plan.corrections), writing, root, run_dir):
                print_lines([f"{source.name.capitalize()}: {summary}"])
    return synthesis


def writer_config(config: Config) -> Config:
    """Returns a config whose `model` is the one that writes a training's texts. That is the teacher of those texts."""
    if not config.holds_to_first_base:
        return config
    assert config.teacher.path is not None
    return replace(config, model=replace(config.model, path=config.teacher.path, adapter=None, revision=None))


@contextmanager
def writing_models(config: Config, root: Path) -> Iterator[Callable[[str], Generate]]:
    """Yields a function that maps a model's name to a cached text generator, for writing synthetic training data.

    A model is shut down when another is asked for, so that each can have the whole GPU. `root` is the run folder that
    holds the cache.
    """
    with ExitStack() as stack, ExitStack() as running:
        store = cache(lambda: stack.enter_context(cache_actor(root)))

        @lru_cache(maxsize=1)
        def model(name: str) -> Generate:
            running.close()
            generate = running.enter_context(single_model(config, name, str(root)))
            return CachedGenerate(generate, generator_identity(config, name), store(), _SCOPE, scope=_SCOPE)

        yield model


def with_written_texts(generate: Generate, who: str, store: Store) -> Generate:
    """Returns `generate`, but with the plain texts that the model `who` has written for this run's training.

    Those are the questions' subjects and the lists of similar things, from which the evaluation takes its own half.
    """
    written = CachedGenerate(generate, who, _ReadOnlyStore(store), _SCOPE, scope=_SCOPE)

    def recalled(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        return (written if requests and requests[0].text else generate)(requests, **sampling)

    return recalled


@dataclass(frozen=True)
class _ReadOnlyStore:
    store: Store

    def get(self, keys: Sequence[bytes]) -> dict[bytes, Completion]:
        return self.store.get(keys)

    def put(self, completions: Mapping[bytes, Completion], counts: Counts) -> None:
        """Keeps nothing, since the evaluation's engine seeds its samples otherwise than the training's."""


def writer_key(config: Config, chat: Chat) -> list[object]:
    """Returns the key under which texts generated by the original model are cached across runs.

    It consists of the model's identity, its chat format, vLLM's version and options, and whether a GPU is used.
    """
    return [
        shared_identity(model_source(config.model), config.model),
        chat.prompt([{"role": "user", "content": "?"}]),
        VLLM,
        config.rollout.num_gpus > 0,
        *shown(config.rollout.vllm).items(),
    ]


def provide_texts(source: TextSource, synthesis: Synthesis, root: Path, run_dir: Path) -> str:
    """Has a source write its texts, such as reworded questions, and saves them in `run_dir`.

    A training that has begun keeps its saved texts. Returns a summary or notice to print, or "".

    Raises:
        RaftError: as `store_texts` does, and if the source of a comparison's rehearsal prompts has changed.
    """
    if summary := store_texts(source, synthesis, run_dir, has_begun=has_begun(run_dir)):
        write_event(run_dir, source.name, "driver", here(), summary)
        return summary
    notice = changed_source(synthesis, run_dir) if source is REHEARSAL else ""
    if notice and is_comparison(root):  # Its other trainings would take the new prompts.
        raise ResumeError(f"distill.rehearsal.prompts: {notice}; put them back, or start anew with --run-dir")
    return notice
