"""A learner rank's side of the turns on shared GPUs (`rollout.sleep_mode`).

```
  Rank:  make_engine ──> train ──> park ──┐                       ┌──> restore ──> train ──> ...
  Flow:  engines sleep                    └──> engines work ──> engines sleep
```

Each side leaves before the other comes. Between two phases of the engines' there is always one of the learners: what
engines had begun in the first would depend on how fast they are. Learners that begin anew, after a death in any phase,
find the GPUs free.

What a rank holds on its GPU lies in host memory meanwhile. DeepSpeed's own `offload_states` takes no weights that are
frozen beside an adapter, under ZeRO-3 no optimizer of PyTorch's, and nothing without ZeRO. So each storage is emptied
and filled again in its place: every view of it, and DeepSpeed has many, stays what it is.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch.utils._pytree import tree_leaves

from raft_ray.config import TrainingPlan
from raft_ray.distill.order import Phase
from raft_ray.system.machine import pins_host_memory

PIECE = 2**28
"""The block size in bytes for copies to host memory. PyTorch rounds pinned allocations up to a power of two, which
could double the size of a whole storage.
"""
Parked = list[tuple[torch.UntypedStorage, list[torch.Tensor]]]
"""Offloaded tensor storages: each emptied storage with the copy of its bytes in host memory."""


class LearnerTurns:
    """Hands shared GPUs back and forth between the learners and the vLLM engines.

    All ranks call its methods together. They do nothing unless the two take turns (`rollout.sleep_mode`).

    Args:
        pass_turn: called on rank 0; returns when engines that had the GPUs sleep.

    Example, on each rank:
        turns = LearnerTurns(config, rank, pass_turn)          # engines that were there before sleep now
        engine = make_engine(...)
        for step in range(steps):
            with turns.of_engines(engine, Phase.sampling):
                rows = ...                                     # waits for the rollout actors
            train_step(...)
    """

    def __init__(self, plan: TrainingPlan, rank: int, pass_turn: Callable[[Phase], None]) -> None:
        self._rank, self._pass_turn = rank, pass_turn
        self._frozen: Parked = []
        self._phases = set[Phase]()
        if plan.takes_turns:
            self._phases = {Phase.evaluating, *([Phase.sampling] if plan.needs_rollouts else [])}
            self._pass(Phase.training)

    @contextmanager
    def of_engines(self, engine: Any, phase: Phase) -> Iterator[None]:
        """Offloads the DeepSpeed `engine` and gives the GPUs to the vLLM engines. Do not use `engine` in the block."""
        if phase not in self._phases:
            yield
            return
        parked = park(engine, self._frozen)
        self._frozen = _frozen_of(engine, parked)
        self._pass(phase)
        yield
        self._pass(Phase.training)
        restore(parked)

    def _pass(self, phase: Phase) -> None:
        torch.distributed.barrier()
        if self._rank == 0:
            self._pass_turn(phase)
        torch.distributed.barrier()


def park(engine: Any, unchanged: Parked | None = None) -> Parked:
    """Move weights, masters, moments and gradients of a DeepSpeed engine from its device to host memory.
    Storages in `unchanged` have their copy already."""
    known = {id(storage): copies for storage, copies in unchanged or ()}
    parked = []
    for storage in {storage.data_ptr(): storage for storage in _storages(engine)}.values():
        copies = known.get(id(storage)) or [
            torch.empty_like(piece, device="cpu", pin_memory=storage.is_cuda and pins_host_memory()).copy_(piece)
            for piece in _bytes(storage).split(PIECE)
        ]
        storage.resize_(0)
        parked.append((storage, copies))
    if torch.cuda.is_available():
        torch.cuda.empty_cache()
    return parked


def restore(parked: Parked) -> None:
    """Move what `park` has moved to host memory back to its device."""
    for storage, copies in parked:
        storage.resize_(sum(copy.nbytes for copy in copies))
        for piece, copy in zip(_bytes(storage).split(PIECE), copies, strict=True):
            piece.copy_(copy)


def _frozen_of(engine: Any, parked: Parked) -> Parked:
    """Selects the tensor storages offloaded to host memory (`parked`) that hold only frozen weights.

    They never change, so their host copies can be reused at the next offload.
    """
    frozen: set[int] = set()
    trained: set[int] = set()
    for parameter in engine.module.parameters():
        # A storage has one Python object for as long as it lives.
        storage = getattr(parameter, "ds_tensor", parameter).untyped_storage()
        (trained if parameter.requires_grad else frozen).add(id(storage))
    frozen -= trained
    return [(storage, copies) for storage, copies in parked if id(storage) in frozen]


def _bytes(storage: torch.UntypedStorage) -> torch.Tensor:
    return torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage)


def _storages(engine: Any) -> Iterator[torch.UntypedStorage]:
    """Yields the tensor storages that a DeepSpeed engine holds on its device, some more than once.

    Skips memory-mapped files, from which a CPU may read weights.
    """
    optimizer, parameters = engine.optimizer, list(engine.module.parameters())
    own = getattr(optimizer, "optimizer", optimizer)
    # DeepSpeed stores a rank's shard as an attribute of the parameter, as bitsandbytes does its scales.
    parts = [vars(parameter) for parameter in parameters]
    scales = [getattr(part.get("quant_state"), "absmax", None) for part in parts]
    # ZeRO's buckets keep their memory between steps.
    buckets = [vars(bucket) for bucket in getattr(optimizer, "ipg_buckets", {}).values()]
    held = [parameters, parts, scales, list(engine.module.buffers()), buckets, vars(optimizer), vars(own)]
    for leaf in tree_leaves(held):
        if not isinstance(leaf, torch.Tensor):
            continue
        for tensor in (leaf, leaf.grad if leaf.is_leaf else None):
            if tensor is not None and tensor.device == parameters[0].device:
                storage = tensor.untyped_storage()
                if storage.nbytes() and storage.resizable():
                    yield storage
