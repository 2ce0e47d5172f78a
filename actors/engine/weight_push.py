"""`nccl` and `ipc`: the learner pushes its weights into the engines, by vLLM's own trainers.

```
learner ranks                pipeline                              rollout actors
  publish(v) ─ hold(v) ────> wait until none of them is in a call
             <── handles ──  keep all there
    new members? ── join(info) ──────────────────────────────────> enter the group     (NCCL: all at once)
    ── start_update() ───────────────────────────────────────────> open the update
    ── receive(info) ... ════ NCCL broadcast / shared memory ════> load
    ── finish_update(v, checksum) ───────────────────────────────> close, verify
  publish(weights, record) > all those handles hold v; go on
```

From `hold` to `publish` the pipeline has no work for these actors. One that `hold` did not name, having just started,
gets no rollout batch of that version. If the learners start anew meanwhile, `begin` lets the actors go.

Who waits for whom: `hold` for the longest running batch; the learner for the slowest actor, at most `sync.timeout` per
call; actors never for the pipeline, so there is no circle. A failure is a `RaftError` naming the actor; it ends the
learner, and Ray Train starts the group of learners again.
"""

from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, FIRST_EXCEPTION, Future, wait
from typing import Any

import ray
import torch
from vllm.distributed.weight_transfer.base import ParamMeta, TrainerInitInfo, WeightSource
from vllm.distributed.weight_transfer.factory import WeightTransferTrainerFactory
from vllm.distributed.weight_transfer.ipc_engine import IPCTrainerInitInfo
from vllm.distributed.weight_transfer.nccl_engine import NCCLTrainerInitInfo
from vllm.utils.network_utils import get_open_port

from actors.engine.weights import Checksum, full_tensors
from actors.runtime.daemon_calls import call_in_daemon
from actors.runtime.remote import Hung, failure, for_bytes, timeout_of, waited
from raft_ray.config import SyncBackend, TrainingPlan
from raft_ray.models.probe import LogprobCheck
from raft_ray.planning.learner_memory import PACKED_BYTES


class WeightPush(WeightSource):
    """Pushes weight versions into the vLLM engines. Every learner rank calls `send`; rank 0 talks to the actors.

    `nccl` has one group of rank 0, which broadcasts, and all engines' workers. It cannot grow or shrink: when `hold`
    names other handles than before, the group is built anew. With `ipc` every rank copies the weights into memory that
    the engine on its GPU reads, so each engine shares a GPU with a learner.

    To vLLM's trainers it is the `WeightSource` and the `VLLMWeightSyncClient` at once. vLLM's own client counts all
    actors as one engine; ours are an engine each, with ranks of its own in the NCCL group. A call goes to all actors at
    once and ends when all have answered, or with a `RaftError` that names the one that failed.
    """

    def __init__(self, plan: TrainingPlan, model: Any, rank: int, hold: Callable[[int], Mapping[str, Any]]) -> None:
        self.members: Mapping[str, Any] = {}
        """Handles of the group's `RolloutActor`s by name; none on other ranks than 0."""
        self.version = 0
        """The weight version being sent."""
        self.failed: Future[None] = Future()
        """Holds the sync group's first failure. The thread that sees it sets it, since the sender may be blocked in
        NCCL waiting for the failed member.
        """
        self._plan, self._model, self._rank, self._hold = plan, model, rank, hold
        self._backend = plan.sync.backend
        self._dtype = getattr(torch, plan.model.dtype.value)
        self._timeout = plan.sync.timeout
        self._checksum = Checksum()
        self._declared: list[ParamMeta] = []
        self._trainer: Any = None
        """vLLM's weight-transfer trainer (the sender) for the current group."""

    def send(self, version: int) -> tuple[int, int]:
        """Push the weights into every rollout actor. Returns checksum and bytes. Raises `RaftError` on rank 0."""
        members = dict(self._hold(version)) if self._rank == 0 else {}
        self.version = version
        if self._trainer is None or self.failed.done() or self.members != members:
            self._connect(members)
        if torch.accelerator.is_available():
            # The trainers read the weights in streams of their own, which do not wait for the optimizer's.
            torch.accelerator.synchronize()
        try:
            self._trainer.send_weights()
        except BaseException:
            self._close()
            if self.failed.done():
                # The cause; what the trainer met may be its consequence.
                self.failed.result(timeout=0)
            raise
        return self._checksum.value(), sum(self.sizes())

    def compare(self, probe: LogprobCheck) -> None:
        """Has the rollout actors, which are still held, reproduce `probe`. Raises `RaftError` on rank 0."""
        self._call(f"checking version {self.version}", lambda _, actor: actor.compare.remote(probe))

    # vLLM's `WeightSource` interface. Under ZeRO-3 every rank must iterate, in step with the others.

    def __iter__(self) -> Iterator[tuple[str, torch.Tensor]]:
        """Yields `(name, unsharded tensor)` for the student's current weights, which are sent to the vLLM engines."""
        self._checksum, device = Checksum(), next(self._model.parameters()).device
        tensors = full_tensors(self._model, self._plan.learner.zero_stage, dtype=self._dtype, device=device)
        return self._checksum.over(tensors) if self._plan.sync.checksum and self._rank == 0 else tensors

    def metadata(self) -> list[ParamMeta]:
        """Returns the name, dtype and full shape of every tensor. The first call iterates over all weights."""
        self._declared = self._declared or [ParamMeta(name, each.dtype, tuple(each.shape)) for name, each in self]
        return self._declared

    def sizes(self) -> list[int]:
        """Returns the size in bytes of each weight tensor that is sent to the vLLM engines, in sending order."""
        return [meta.dtype.itemsize * torch.Size(meta.shape).numel() for meta in self.metadata()]

    # vLLM's `VLLMWeightSyncClient` interface, used on rank 0.

    @property
    def world_size(self) -> int:
        """The size of the NCCL group: the trainer and all engines' workers."""
        return 1 + self._plan.rollout.tensor_parallel * len(self.members)

    def init_weight_transfer_engine(self, init_info: dict[str, Any]) -> None:
        """Makes every rollout actor join the weight-sync group, each at its own rank offset if the back end has
        ranks."""

        def join(index: int, actor: Any) -> ray.ObjectRef:
            info = dict(init_info)
            if "rank_offset" in info:
                info["rank_offset"] += index * self._plan.rollout.tensor_parallel
            return actor.join.remote(info)

        self._call("joining the weight-sync group", join)

    def start_weight_update(self) -> None:
        """Starts a weight update on every rollout actor."""
        self._call(self._receiving, lambda _, actor: actor.start_update.remote())

    def update_weights(self, update_info: Any) -> None:
        """Makes every rollout actor receive the weight tensors that vLLM's `update_info` describes."""
        self._call(self._receiving, lambda _, actor: actor.receive.remote(update_info))

    def finish_weight_update(self, weight_version: str | None = None) -> None:
        """Makes every rollout actor complete the weight update and verify it against the learner's checksum."""
        checksum = self._checksum.value()
        self._call(self._receiving, lambda _, actor: actor.finish_update.remote(self.version, checksum))

    @property
    def _receiving(self) -> str:
        return f"receiving weights of version {self.version}"

    def _call(self, doing: str, call: Callable[[int, Any], ray.ObjectRef]) -> None:
        timeout, failed = self._timeout, self.failed
        try:
            calls = {call(index, actor).future(): name for index, (name, actor) in enumerate(self.members.items())}
            done, late = wait(calls, timeout=timeout, return_when=FIRST_EXCEPTION)
            for each in done:
                cause: Any = each.exception()
                if cause is not None:
                    raise failure(cause, calls[each], doing) from cause
            if late:
                names = ", ".join(name for each, name in calls.items() if each in late)
                raise Hung(f"{names}: still {doing} after sync.timeout={timeout:g} s")
        except BaseException as error:
            if not failed.done():
                failed.set_exception(error)
            raise

    # The group

    def _connect(self, members: Mapping[str, Any]) -> None:
        """Replaces the weight-sync group with one of these rollout actors. Of the learners only rank 0 joins."""
        self._close()
        self.members, self.failed = members, Future()
        sizes = self.sizes()
        self._timeout = for_bytes(self._plan.sync.timeout, sum(sizes))
        size = max(min(PACKED_BYTES, sum(sizes)), *sizes)
        both: dict[str, Any] = {"rank": self._rank, "packed": True, "packed_buffer_size_bytes": size}
        if self._backend is SyncBackend.ipc:
            info: TrainerInitInfo = IPCTrainerInitInfo(**both)
        else:
            info = NCCLTrainerInitInfo(ray.util.get_node_ip_address(), get_open_port(), self.world_size, **both)
        trainer = self._trainer = self._entered(info)
        # NCCL waits for ever for a member that is gone. Aborting the group makes the broadcast return, and then
        # vLLM's trainer raises the client's error.
        self.failed.add_done_callback(lambda _: trainer.shutdown())

    def _entered(self, info: TrainerInitInfo) -> Any:
        """Creates vLLM's weight sender and joins the group, in a thread since NCCL waits for ever for a missing
        member."""
        # The current device is a thread's own.
        device = torch.accelerator.current_device_index() if torch.accelerator.is_available() else None

        def enter() -> Any:
            if device is not None:
                torch.accelerator.set_device_index(device)
            return WeightTransferTrainerFactory.trainer_init(info, client=self, source=self)

        entered = call_in_daemon(enter, "weight-sync-group")
        # All actors answer within `sync.timeout`, or the client fails; what is left is the trainer's own part.
        timeout = timeout_of(self._plan, "sync") * 2
        wait([self.failed, entered], timeout=timeout, return_when=FIRST_COMPLETED)
        for outcome in (self.failed, entered):
            if outcome.done():
                return outcome.result(timeout=0)
        raise Hung(f"learner-0: still building the weight-sync group after {waited(timeout)}")

    def _close(self) -> None:
        """Shuts down the learner's NCCL or IPC weight sender.

        Rollout actors leave its communication group when they join the next one.
        """
        if self._trainer is not None:
            self._trainer.shutdown()
        self._trainer = None
