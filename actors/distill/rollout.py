"""The rollout actor: a vLLM engine that samples the student's trajectories with a known weight version.

Its only state is that version. It serves nothing before it has loaded one, also after a restart, and the
pipeline decides when it takes up a new one: between two batches, or with `sync.in_flight` between two tokens of one.
"""

from __future__ import annotations

import threading
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from actors.distill.evaluations import ValidationBatch
from actors.engine.completions import Completer
from actors.engine.vllm_engine import Engine
from actors.engine.weight_sync import WeightReceiver
from actors.runtime.cluster import here, log_to_file
from actors.runtime.freed_memory import released_if_long
from raft_ray import models
from raft_ray.config import TrainingPlan
from raft_ray.distill.trajectory import RolloutBatch, SampleInfo, Trajectory, given_trajectories, with_tokens
from raft_ray.errors import RaftError
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRows, row_in_epoch
from raft_ray.system.announce import announce

if TYPE_CHECKING:
    from raft_ray.evaluate.probing import BatchResult


class RolloutActor(WeightReceiver):
    """Samples trajectories from the student with a vLLM engine.

    Args:
        folder: the original model. Its weights are replaced through `WeightReceiver` before the first use.
        table: the encoded training rows by index.
    """

    def __init__(self, plan: TrainingPlan, folder: str, table: EncodedRows, name: str, run_dir: str) -> None:
        log_to_file(Path(run_dir), name)
        self._plan, self._folder, self._table = plan, folder, table
        self._limits = {stream.name: stream.max_new_tokens for stream in plan.streams}
        """The token limit of each stream's responses, which is 0 if they are not sampled."""
        self._one = threading.Lock()
        """Serialises batches, so that one abandoned by restarted learners ends before the next begins."""
        self._context = models.model_context(folder, plan.model)
        frozen = None
        if plan.sends_factors:
            from actors.engine.factors import FrozenWeights

            frozen = FrozenWeights(plan, folder)
        engine = Engine(
            folder,
            plan.model,
            plan.rollout,
            context=self._context,
            weight_sync=plan.sync.backend,
            adapter=plan.learner.lora if plan.swaps_adapters else None,
            in_flight=plan.sync.in_flight,
            mapped=frozen.tensors() if frozen else (),
        )
        super().__init__(name, engine, plan.sync, frozen)

    def ready(self) -> str:
        """Waits until the vLLM engine is idle, and returns the actor's host name."""
        with self._one:
            return here()

    @cached_property
    def _chat(self) -> Chat:
        """The model's chat format, loaded lazily because only evaluations need a tokenizer here."""
        return models.load_chat(self._folder, self._plan.model)

    def answer(self, part: ValidationBatch) -> BatchResult:
        """Does a batch of the validation's work, which answers and grades questions or scores the answers.

        Raises `RaftError` if the actor's weights are not those of the step that is to be evaluated.
        """
        with self._one:
            if (version := self.held()) != part.step:
                raise RaftError(f"{self.name} holds version {version}; version {part.step} is to be evaluated")
            if part.work.questions:
                announce(self.name, "evaluating", version)
            generate = Completer(self._engine, self._chat, self._context, own_seeds=False)
            return part.work.run(generate, self._chat, self._context)

    def generate(self, batch: RolloutBatch) -> tuple[list[SampleInfo], list[Trajectory]]:
        """Samples a rollout batch, and returns the samples' metadata for the pipeline and the trajectories.

        Raises:
            ActorLost: if the actor holds no weight version.
        """
        updates: list[tuple[int, list[int]]] = []
        """Each weight version used for the batch, with the number of tokens that each row had when it took effect."""

        def note_version(written: list[int]) -> None:
            version = self.held()
            if not updates:
                announce(self.name, "generating", batch.step, rows=[sample_id.row for sample_id in batch.sample_ids])
            if not updates or updates[-1][0] != version:
                updates.append((version, written))

        with self._one, released_if_long():
            self.held()  # refused before vLLM has requests
            rollout, in_flight = self._plan.rollout, self._plan.sync.in_flight
            rows = [row_in_epoch(self._table, sample_id.row, sample_id.epoch) for sample_id in batch.sample_ids]
            sampled = {each: row for each, row in zip(batch.sample_ids, rows, strict=True) if self._limits[row.stream]}
            if not (in_flight and sampled):
                note_version([0] * len(batch.sample_ids))
            completions = self._engine.generate(
                [row.prompt for row in sampled.values()],
                max_new_tokens=[self._limits[row.stream] for row in sampled.values()],
                temperature=rollout.temperature,
                top_p=rollout.top_p,
                seed=batch.seed(self._plan.seed),
                before_step=note_version if in_flight else None,
            )
        stored = replace(batch, sample_ids=tuple(each for each in batch.sample_ids if each not in sampled))
        made = {each.info.sample_id: each for each in given_trajectories(stored, self._table, updates[0][0])}
        for index, (sample_id, completion) in enumerate(zip(sampled, completions, strict=True)):
            spans = with_tokens([(version, written[index]) for version, written in updates], len(completion.token_ids))
            info = SampleInfo(
                sample_id,
                version=spans[0][0],
                length=len(completion.token_ids),
                truncated=completion.truncated,
                rollout=self.name,
                versions=tuple(spans) if len(spans) > 1 else (),
            )
            made[sample_id] = Trajectory(info, np.asarray(completion.token_ids, dtype=np.int32))
        trajectories = [made[each] for each in batch.sample_ids]
        return [each.info for each in trajectories], trajectories
