"""Released functions of the driver that no run calls any more. The stages of `actors.run` have taken their place."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

from actors.refine.stage1 import Progress
from actors.runtime.progress import Bars
from actors.settle import checked_plan, final_config
from actors.synthesis.written_texts import provide_texts, synthesise, writer_key, writing_models
from actors.training_rows import TrainingRows, encode_rows_and_texts
from raft_ray.checks.preflight import Prepared, drop_missing_nli
from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.config.scope import Scope
from raft_ray.data import RowTable
from raft_ray.data.chats.messages import Messages
from raft_ray.generation.requests import Generate
from raft_ray.models import model_context, source
from raft_ray.models.chat import Chat
from raft_ray.runs.records import has_begun
from raft_ray.synthesis.interface import Synthesis, store_texts
from raft_ray.synthesis.rehearsal import read_prompts
from raft_ray.synthesis.rehearsal_writer import REHEARSAL
from raft_ray.synthesis.rewording import REWORDINGS, Rewordings, read_rewordings


def complete_config(config: Config, scope: Scope, *, compares: bool = False) -> None:
    """Fills in the keys of `run.auto`, and migrates an old run folder."""
    vars(config).update(vars(final_config(config, scope, compares=compares)))


def prepare(config: Config, scope: Scope, others: Iterable[Config] = ()) -> Prepared:
    """Completes `config`, turns off the NLI models that are unavailable, and runs the preflight checks."""
    complete_config(config, scope)
    others = list(others)
    plan = checked_plan(config, scope, others, {})
    drop_missing_nli([config, *others], scope)
    return plan


def encode_training_rows(
    config: Config, prepared: Prepared, rows: RowTable, bars: Bars, root: Path, run_dir: Path, phase: str
) -> TrainingRows:
    """Has a training's texts written, and tokenises them with its rows."""
    texts = synthesise(config, prepared, rows, bars, root, run_dir)
    return encode_rows_and_texts(prepared, texts, bars, root, run_dir, phase)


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
