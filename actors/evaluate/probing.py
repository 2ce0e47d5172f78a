"""What the measures share whose questions the base model writes during the evaluation."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar, Unpack

from pydantic import TypeAdapter

from actors.evaluate.process import Process
from raft_ray import models
from raft_ray.config import Config
from raft_ray.data import RowTable
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.errors import RaftError
from raft_ray.generation.requests import Completion, Request, Sampling
from raft_ray.synthesis.interface import Synthesis

T = TypeVar("T")


def loaded_model(
    config: Config,
    actor: Process,
    name: str,
    folder: str,
    rows: RowTable,
    earlier_rows: Sequence[TaughtRow],
    report: Callable[[str, int, int], None],
) -> Synthesis:
    """Returns a `Synthesis` whose requests all go to the model `name`, which `actor` has loaded from `folder`."""

    def generate(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        return list(actor.call("complete", requests, sampling))

    return Synthesis(
        config,
        models.load_chat(folder, config.model),
        models.model_context(folder, config.model),
        rows,
        lambda _: generate,
        lambda phase: partial(report, f"{phase} of {name}"),
        actor.call("cache_key"),
        earlier_rows,
    )


def read_questions(file: Path, kind: TypeAdapter[T]) -> T:
    """Returns the questions that an earlier evaluation of the base has stored. Raises `RaftError`."""
    try:
        return kind.validate_json(file.read_bytes())
    except (OSError, ValueError) as error:
        raise RaftError(f"{file}: cannot be read; remove it and eval.json to measure all models anew") from error
