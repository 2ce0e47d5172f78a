"""Weights from the learners to the rollout engines: `Publisher` on one side, `WeightReceiver` on the other.

```
learner, all ranks                        pipeline                     rollout actor
  Publisher.publish(v) ─> WeightVersion ─────> keeps the newest ─────> WeightReceiver
    object_store   gather, ray.put in parts                               load_weights(weights)     pulls, between two
      an adapter     its factors alone (`actors.engine.factors`)           batches (or tokens) of its own
    nccl, ipc      a rendezvous with all actors that are held            join, start_update, receive, finish_update
                   (`actors.engine.weight_push`)                           called by the learner's rank 0
```

Version v is the weights after v optimizer steps. Every update ends in the same check: what the model was given is what
the learner sent, by checksum, and every parameter was covered. Nothing here decides when to sync.
"""

from __future__ import annotations

import logging
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from itertools import chain
from typing import TYPE_CHECKING, Any

import ray

from actors.engine.vllm_engine import Engine
from actors.runtime.cluster import here
from actors.runtime.remote import ActorLost, for_bytes
from raft_ray.config import SyncBackend, SyncConfig, TrainingPlan
from raft_ray.errors import RaftError
from raft_ray.models.probe import LogprobCheck
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.system.announce import announce

if TYPE_CHECKING:
    import torch

    from actors.engine.factors import FrozenWeights
    from actors.engine.weights import PackedWeights

MERGED_BYTES = 2**28
"""The most bytes of weights that a rollout actor merges before it hands them to vLLM."""
EXPORT_FILES = 32
"""About the most weight files of an exported model, unless each would exceed `PACKED_BYTES`."""


@dataclass(frozen=True)
class WeightVersion:
    """One version of the student's weights, passed from the learners through the pipeline to the vLLM engines."""

    version: int
    packed: Any = None
    """The object reference of the first `PackedWeights` part. None if the weights were pushed or are not needed."""
    checksum: int = 0
    """The checksum of all tensors in order. Like `nbytes`, it is known only on rank 0."""
    nbytes: int = 0
    probe: LogprobCheck | None = None
    """Log-probabilities that a vLLM engine with these weights must reproduce. Sent with some versions only."""
    base: WeightVersion | None = None
    """The original weights, where `packed` is an adapter of theirs (`sync.adapter=hot`)."""
    further_parts: tuple[Any, ...] = ()
    """The references that follow `packed`, if the weights fill more than one part."""
    frozen_bytes: int = 0
    """Above 0, `packed` and `base` hold an adapter's trained and fixed factors, and engines read this many bytes of
    frozen weights from the model's files."""

    @property
    def parts(self) -> list[Any]:
        return [self.packed, *self.further_parts]

    @property
    def stored_bytes(self) -> int:
        """The bytes that this version and its base take in the object store."""
        return self.nbytes + (self.base.nbytes if self.base else 0)

    @property
    def bytes_to_load(self) -> int:
        """The bytes that a newly started vLLM engine must load, including an adapter's base."""
        return self.stored_bytes + self.frozen_bytes


def pack(
    version: int, tensors: Iterable[tuple[str, torch.Tensor]], rank: int = 0, part_bytes: int = sys.maxsize
) -> WeightVersion:
    """Put full (gathered) tensors under their names in the model, a tied tensor once, into Ray's object store. Other
    ranks than 0 only take part in gathering them. The process holds one part of `part_bytes` at a time."""
    from actors.engine.weights import Checksum, host_parts

    if rank:
        deque(tensors, maxlen=0)
        return WeightVersion(version)
    checksum = Checksum()
    refs = []
    nbytes = 0
    for part in host_parts(checksum.over(tensors), part_bytes):
        refs.append(ray.put(part))
        nbytes += part.nbytes
        del part  # Before the next one is copied.
    return WeightVersion(version, refs[0], checksum.value(), nbytes, further_parts=tuple(refs[1:]))


def export_file_bytes(model_bytes: int) -> int:
    """Returns the size of an exported model's weight files. A model that fits into one part gets a single file.

    While a file is written, the learner, the object store and the writing task hold about five files' worth of weights
    between them, beside everything that the training holds. So the files of a larger model are small.

    Example:
        >>> [export_file_bytes(gib * 2**30) // 2**20 for gib in (1, 6, 16, 60)]
        [1024, 256, 512, 1024]
    """
    if model_bytes <= PACKED_BYTES:
        return PACKED_BYTES
    return min(max(model_bytes // EXPORT_FILES, PACKED_BYTES // 4), PACKED_BYTES)


class Publisher:
    """Sends the learners' weights to the vLLM engines, with any `sync.backend`. Every rank must call every method.

    Args:
        model: the causal model, sharded by DeepSpeed under ZeRO-3.
        hold: called on rank 0 before a push: `hold(version)` brings every rollout actor to a batch's boundary, keeps it
            there, and returns their handles by name. `object_store` needs none.

    Example, on each rank:
        publisher = Publisher(config, model, rank, hold=lambda version: get(pipeline.hold.remote(version)))
        first = publisher.offer(0)                         # with every back end a run starts from a packed version
        if rank == 0: get(pipeline.begin.remote(first, table))
        for step in range(steps):
            train_step(...)
            weights = publisher.publish(step + 1)          # nccl, ipc: each held actor has it now, verified
            if rank == 0: get(pipeline.publish.remote(weights, record))        # frees slots, lets held actors go on
    """

    def __init__(self, plan: TrainingPlan, model: Any, rank: int, hold: Callable[[int], Mapping[str, Any]]) -> None:
        import torch

        from actors.engine.factors import is_sum_of_factors

        self._plan, self._model, self._rank = plan, model, rank
        self._sends_factors = plan.sends_factors and is_sum_of_factors(model)
        self._dtype = getattr(torch, plan.model.dtype.value)
        self._base: WeightVersion | None = None
        self.push = None
        if plan.sync.backend in (SyncBackend.nccl, SyncBackend.ipc):
            # Imports vLLM.
            from actors.engine.weight_push import WeightPush

            self.push = WeightPush(plan, model, rank, hold)

    def publish(self, version: int) -> WeightVersion:
        """Give the rollout actors the model's weights as `version`. Raises `RaftError` where a push fails."""
        if self.push is None:
            return self.offer(version)
        checksum, nbytes = self.push.send(version)
        return WeightVersion(version, None, checksum, nbytes)

    def offer(self, version: int) -> WeightVersion:
        """Puts the weights into the object store for vLLM engines to pull.

        With `sync.adapter=hot` it puts only the adapter and, the first time, the base weights.
        """
        if self._sends_factors:
            return self._offer_factors(version)
        if not self._plan.swaps_adapters:
            return self.pack(version, part_bytes=PACKED_BYTES)
        from actors.engine.weights import adapter_tensors
        from raft_ray.models.adapters import peft_names

        self._base = self._base or self.pack(0, merge=False, part_bytes=PACKED_BYTES)
        tensors = peft_names(self._model, dict(adapter_tensors(self._model, self._plan.learner.zero_stage)))
        adapter = ((name, tensor.to(self._dtype)) for name, tensor in tensors.items())
        return replace(pack(version, adapter, self._rank), base=self._base)

    def _offer_factors(self, version: int) -> WeightVersion:
        from actors.engine.factors import fixed_factors, trained_factors

        model, stage = self._model, self._plan.learner.zero_stage
        self._base = self._base or pack(0, fixed_factors(model, stage), self._rank, PACKED_BYTES)
        weights = pack(version, trained_factors(model, stage), self._rank, PACKED_BYTES)
        return replace(weights, base=self._base, frozen_bytes=self._model_bytes())

    def pack(self, version: int, *, merge: bool = True, part_bytes: int = sys.maxsize) -> WeightVersion:
        """Puts the full weights into the object store, with any adapter merged in if `merge` is true."""
        return pack(version, self._tensors(merge=merge), self._rank, part_bytes)

    def shards(self, version: int) -> Iterator[WeightVersion]:
        """Yields the weights on rank 0 as one object for each file of the export. Each is gathered when it is asked
        for, so the object store never holds the whole model. Other ranks yield nothing, but must iterate as well."""
        from actors.engine.weights import host_parts

        if self._rank:
            deque(self._tensors(), maxlen=0)
            return
        size = export_file_bytes(self._model_bytes())
        for part in host_parts(self._tensors(), size, whole_layers=True):
            shard = WeightVersion(version, ray.put(part), nbytes=part.nbytes)
            del part  # Before the next one is copied.
            yield shard

    def _model_bytes(self) -> int:
        parameters: int = sum(getattr(each, "ds_numel", each.numel()) for each in self._model.parameters())
        return parameters * int(self._dtype.itemsize)

    def _tensors(self, *, merge: bool = True) -> Iterator[tuple[str, torch.Tensor]]:
        from actors.engine.weights import full_tensors

        return full_tensors(self._model, self._plan.learner.zero_stage, dtype=self._dtype, merge=merge)


class WeightReceiver:
    """Loads and verifies weight updates in a vLLM engine that was built for `sync.backend`.

    Updates arrive between rollout batches or, through `load_weights`, also during one. From an update's start until it
    is verified, the receiver holds no version and serves nothing.

    Args:
        name: the actor's name, for error messages.
        frozen: the weights into which an adapter's factors are merged, if the learners send those.
    """

    def __init__(self, name: str, engine: Engine, sync: SyncConfig, frozen: FrozenWeights | None = None) -> None:
        self.name = name
        self.version: int | None = None
        self._engine = engine
        self._sync = sync
        self._frozen = frozen
        self._open = False
        self._asleep = False
        self._reloads_parts = True
        self._base: int | None = None
        """The checksum of the last full weights loaded from the object store, which adapters may use as their base."""

    def held(self) -> int:
        """Returns the weight version that the vLLM engine holds.

        Raises:
            ActorLost: if it holds none, as after a failed in-flight update. Another actor can redo the batch.
        """
        if self.version is None:
            raise ActorLost(f"{self._where}: asked to generate before it was given a weight version")
        return self.version

    def load_weights(self, weights: WeightVersion) -> None:
        """Loads a weight version from the object store. Works with every back end.

        Raises:
            RaftError: if the checksum differs, a parameter is missing, or vLLM does not reproduce the probe's
                log-probabilities.
        """
        base = weights.base
        updates = [base, weights] if base and (weights.frozen_bytes or base.checksum != self._base) else [weights]
        # Fetch before pausing: generation continues meanwhile, and a lost object leaves the old weights intact.
        packed = [ray.get(update.parts, timeout=for_bytes(self._sync.timeout, update.nbytes)) for update in updates]
        waking = self._engine.waking() if self._asleep else nullcontext()
        self._asleep = False
        with waking, self._engine.paused():
            announce(self.name, "loading", weights.version)
            if weights.frozen_bytes:
                self._merge_factors(updates, packed)
            else:
                for update, tensors in zip(updates, packed, strict=True):
                    (self._swap_adapter if update.base else self._load_whole)(update, tensors)
        if weights.probe is not None:
            self.compare(weights.probe, or_adapter=base is not None and not weights.frozen_bytes)

    def sleep(self) -> None:
        """Frees the vLLM engine's GPU memory for training.

        The engine cannot generate until weights are loaded again.
        """
        self.version = None
        if not self._asleep:
            self._engine.sleep()
        self._asleep = True

    def _load_whole(self, weights: WeightVersion, parts: list[PackedWeights]) -> None:
        self._base = None
        self.start_update()
        for packed in parts:
            for part in packed.split():
                self.receive({"packed": part})
        self.finish_update(weights.version, weights.checksum)
        self._base = weights.checksum

    def _merge_factors(self, updates: list[WeightVersion], packed: list[list[PackedWeights]]) -> None:
        """Loads the frozen weights with the fixed and the trained factors of `updates` merged in.

        An engine that holds an earlier version reloads only the layers that have changed, where vLLM can do that.
        """
        from actors.engine.weights import Checksum

        assert self._frozen is not None
        has_weights, self.version = self.version is not None, None
        given: dict[str, torch.Tensor] = {}
        for update, parts in zip(updates, packed, strict=True):
            arrived = Checksum()
            given.update(arrived.over(chain(*parts)))
            self._check_sum(update.version, update.checksum, arrived.value())
        version = updates[-1].version
        if has_weights and self._reloads_parts and self._frozen.reloads_alone(given):
            sent = self._load_merged(version, self._frozen.merged(given, whole=False), whole=False)
            self._reloads_parts = set(self._engine.llm.collective_rpc("count_reloaded")) == {sent}
            if self._reloads_parts:
                return
            logging.warning("%s: vLLM has dropped some of %d changed tensors, so all are reloaded", self.name, sent)
        self._load_merged(version, self._frozen.merged(given, whole=True), whole=True)

    def _load_merged(self, version: int, tensors: Iterable[tuple[str, torch.Tensor]], *, whole: bool) -> int:
        """Loads `tensors` as `version`, and returns their number."""
        from actors.engine.weights import Checksum, host_parts

        checksum, count = Checksum(), 0
        self.start_update()
        for part in host_parts(checksum.over(tensors), MERGED_BYTES):
            count += sum(1 for _ in part)
            self.receive({"packed": part})
        self.finish_update(version, checksum.value(), whole=whole)
        return count

    def _swap_adapter(self, weights: WeightVersion, parts: list[PackedWeights]) -> None:
        (packed,) = parts
        self.version = None
        lacks = (
            "sync.adapter=hot: vLLM's model has no layer {} for the adapter; set sync.adapter=merged, or name others "
            "as learner.lora.target_modules"
        )
        self._verify(weights.version, weights.checksum, self._engine.swap_adapter(packed), lacks)

    # What the learner calls while the pipeline keeps this actor at a batch's boundary (`nccl` and `ipc`).

    def join(self, info: dict[str, Any]) -> None:
        """Leaves the previous weight-sync group, if any, and joins the new one. With `nccl` it waits for all members.

        Args:
            info: vLLM's init info for the back end.
        """
        self._end_update()
        self._engine.llm.shutdown_weight_transfer_engine()
        self._engine.llm.init_weight_transfer_engine({"init_info": info})

    def start_update(self) -> None:
        """Prepares the vLLM engine to receive new weights. It cannot generate until the update is verified."""
        self.version = None
        self._end_update()
        self._engine.weights_change()
        self._engine.llm.start_weight_update()
        self._open = True

    def _end_update(self) -> None:
        """Closes an update left open by a dead learner. Until then vLLM can neither start another nor leave its
        group."""
        if self._open:
            self._engine.llm.finish_weight_update()
        self._open = False

    def receive(self, info: dict[str, Any]) -> None:
        """Loads some tensors of the current weight update into the vLLM engine.

        `info` is vLLM's description of an NCCL or IPC transfer, or holds the tensors as `{"packed": PackedWeights}`.

        With `nccl` it waits for the learner's broadcast and for every other member of the group.
        """
        try:
            self._engine.llm.update_weights({"update_info": info})
        except BaseException:
            # vLLM has ended the update, and our engine has put the model together again.
            self._open = False
            raise

    def finish_update(self, version: int, checksum: int, *, whole: bool = True) -> None:
        """Completes a weight update in the vLLM engine, and records that the engine now holds `version`.

        Raises `RaftError` if the received tensors do not match the learner's `checksum`, or a parameter is missing
        from an update that should be `whole`.
        """
        self._open = False
        self._engine.llm.finish_weight_update()
        self._engine.weights_changed()
        reports = [(crc, names if whole else []) for crc, names in self._engine.llm.collective_rpc("weight_report")]
        self._verify(version, checksum, reports, f"version {version} lacks weights for {{}}")

    def _verify(self, version: int, sent: int, reports: Iterable[tuple[int, list[str]]], lacks: str) -> None:
        """Accepts `version` if every vLLM worker reports the checksum `sent` and no missing names, or raises
        `RaftError`.

        Args:
            lacks: the error message for missing names, with a `{}` for them.
        """
        for arrived, names in reports:
            self._check_sum(version, sent, arrived)
            if names:
                raise RaftError(f"{self._where}: {lacks.format(', '.join(names[:5]))}")
        self.version = version

    def _check_sum(self, version: int, sent: int, arrived: int) -> None:
        if self._sync.checksum and arrived != sent:
            sums = f"(checksum {arrived:08x}) arrived, checksum {sent:08x} was sent"
            raise RaftError(f"{self._where}: weights of version {version} {sums}")

    def compare(self, probe: LogprobCheck, *, or_adapter: bool = False) -> None:
        """Checks that vLLM reproduces the learner's log-probabilities: a kernel may ignore weights that arrived
        intact."""
        version, self.version = self.version, None
        if by := probe.difference(self._engine.logprobs(probe.prompt, probe.answer)):
            raise RaftError(
                f"{self._where}: with the learner's weights its engine gives other log-probabilities than the learner, "
                f"{by}; vLLM and transformers compute this architecture differently, so it cannot be trained on-policy"
                + (", or its adapter apart from it (sync.adapter=merged)" if or_adapter else "")
            )
        self.version = version

    @property
    def _where(self) -> str:
        return f"{self.name} on {here()}"
