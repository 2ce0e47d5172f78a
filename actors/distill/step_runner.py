"""Turns a rank's rows into micro-batches that fit its memory, and takes the optimizer step on them.

On a GPU the sizes follow from the room that is left (`raft_ray.distill.pass_sizes`), and a short step is replayed as
CUDA graphs. On a CPU they are the config's.

A step that runs out of memory lowers the room for the rest of the training. A single rank without ZeRO then repeats the
step at once. Other learners cannot take back half a backward pass, so they start again from their last checkpoint.
"""

import gc
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any, NamedTuple

import torch

from actors.distill.gpu_room import gpu_room
from actors.distill.ranks import Ranks
from actors.runtime.freed_memory import release_if_short
from raft_ray.config import Graphs, TrainingPlan
from raft_ray.config.streams import Stream
from raft_ray.distill.balancers import Balancer, EmaBalancer
from raft_ray.distill.pass_sizes import PassPlan, checkpoint_lowest, micro_batch_tokens, plan_passes, trained_layers
from raft_ray.distill.step import StepLosses, train_step
from raft_ray.distill.student import MicroBatch, Student, empty_micro_batch, join_streams, make_micro_batches
from raft_ray.distill.trajectory import Sample
from raft_ray.errors import RaftError
from raft_ray.models.graphed_trees import GraphedTrees
from raft_ray.models.locations import teacher_folder
from raft_ray.models.prefix_tree import tree_depth
from raft_ray.models.prompts import EncodedRow
from raft_ray.planning.graph_room import SAFE_SHARE, GraphRoom, plan_graph_room
from raft_ray.system.machine import GIB, memory, this_machine

SHRINK = 0.7
"""After a step has run out of memory, the room is this share of what that step was expected to need."""
MAX_SHRINKS = 8
"""The training fails if one step runs out of memory this often."""
GRAPH_SHARE = 0.25
"""The share of the room that one pair of CUDA graphs may take."""

Rows = Sequence[tuple[EncodedRow, Sample | None]]
"""A rank's examples of one step, each with its scored response if its stream has any."""


class OutOfRoom(Exception):
    """A step has run out of memory, and the learners must start again with at most `room` bytes for their passes."""

    def __init__(self, room: float) -> None:
        super().__init__(room)
        self.room = room

    def __str__(self) -> str:
        return f"a step ran out of GPU memory, so its passes now get {self.room / GIB:.1f} GiB"


class Step(NamedTuple):
    """The losses of a step, and the micro-batches from which this rank computed them."""

    losses: StepLosses
    batches: list[MicroBatch]


class StepRunner:
    """Takes optimizer steps with a DeepSpeed engine around a `Student`. All ranks call it together.

    Args:
        folder: the original model's.
        share_prompt: answer and response may share one copy of their prompt in a padded micro-batch.
        notify: tells the user about a fallback.
        max_room: the limit of an earlier `OutOfRoom`, in bytes.
    """

    def __init__(
        self,
        engine: Any,
        plan: TrainingPlan,
        folder: str,
        *,
        share_prompt: bool,
        ranks: Ranks,
        notify: Callable[[str], None],
        max_room: float = math.inf,
    ) -> None:
        self._engine, self._plan, self._folder = engine, plan, folder
        self._share_prompt, self._ranks, self._notify, self._max_room = share_prompt, ranks, notify, max_room
        self._student: Student = engine.module
        self._graphs = GraphedTrees(self._student.model, engine.device, notify) if self._may_replay() else None
        self.passes: PassPlan | None = None
        """The plan of the last step on a GPU."""

    def step(
        self,
        rows: Rows,
        balancer: Balancer,
        *,
        resting: Mapping[Stream, int] | None = None,
        on_losses: Callable[[], None] = lambda: None,
        on_gradients: Callable[[], None] = lambda: None,
    ) -> Step:
        """Takes one optimizer step.

        Args:
            resting: the number of each stream's rows that are left out. They count as rows without a loss, so the
                others keep their weight.
            on_losses: called before the losses are summed over the ranks.
            on_gradients: called between the last backward pass and the optimizer's update.

        Raises:
            OutOfRoom: if the step ran out of memory and cannot be repeated in place.
            RaftError: if it runs out of memory in the smallest pieces too, or a loss is not finite.
        """
        averages = balancer.state_dict()
        may_repeat = self._ranks.count == 1 and self._plan.learner.zero_stage == 0

        def reduce(sums: list[float]) -> list[float]:
            on_losses()
            return self._ranks.sum(sums)

        def updating() -> None:
            nonlocal may_repeat
            may_repeat = False
            on_gradients()

        for _ in range(MAX_SHRINKS):
            batches = self._micro_batches(rows, resting or {})
            keeps_graphs = self._prepare(batches, balancer)
            try:
                on_device = [each.to(self._engine.device) for each in batches]
                losses = train_step(
                    self._engine,
                    on_device,
                    balancer=balancer,
                    ranks=self._ranks.count,
                    keep_graph=keeps_graphs,
                    reduce=reduce,
                    on_gradients=updating,
                )
                if self.passes is None:
                    release_if_short()
                return Step(losses, batches)
            except torch.OutOfMemoryError as error:
                if self.passes is None:
                    raise
                self._max_room = SHRINK * min(self._room, self.passes.need)
                if not may_repeat:
                    raise OutOfRoom(self._max_room) from error
            finally:
                self._student.graphed_hidden = None
            # The error's traceback has held the step's activations until here.
            self._discard_step()
            balancer.load_state_dict(averages)
            self._notify(f"{OutOfRoom(self._max_room)}, and the step is repeated")
        raise RaftError(
            f"model.path={self._plan.model.path}: a step runs out of GPU memory even in the smallest pieces; lower "
            "model.context, train an adapter with learner.lora.rank=16, or end what else runs on that GPU"
        )

    def _may_replay(self) -> bool:
        """Returns whether the passes are on a GPU, draw no random numbers, and read weights that never move."""
        learner = self._plan.learner
        moves = learner.zero_stage == 3 or bool(learner.offload) or self._plan.takes_turns
        return self._engine.device.type == "cuda" and not (moves or learner.dropout or learner.lora.dropout)

    @cached_property
    def _claimed_room(self) -> float:
        return gpu_room(self._plan, self._folder, self._engine.device)

    @property
    def _room(self) -> float:
        """The bytes that this rank has for a step's passes on its GPU."""
        return min(self._max_room, self._claimed_room - (self._graphs.reserved if self._graphs else 0))

    def _micro_batches(self, rows: Rows, resting: Mapping[Stream, int]) -> list[MicroBatch]:
        """Packs the rows into micro-batches, or into one prefix tree if they fit into one on all ranks.

        Empty ones are added until all ranks have equally many, so that their collective operations match.
        """
        learner, costs = self._plan.learner, self._student.costs
        tokens = learner.planned_tokens if costs is None else micro_batch_tokens(learner, costs, self._room)
        batches = []
        for stream in self._plan.streams:
            own = [(row, sample) for row, sample in rows if row.stream == stream.name]
            packed = make_micro_batches(
                [row for row, _ in own],
                [sample for _, sample in own if sample] if stream.scored else None,
                total=int(self._ranks.sum([float(len(own))])[0]) + resting.get(stream, 0),
                tokens=tokens,
                share_prompt=self._share_prompt,
                stream=stream,
                tree_depth=tree_depth(self._student.model),
            )
            batches += packed + [empty_micro_batch(stream)] * (self._ranks.max(len(packed)) - len(packed))
        joined = join_streams(batches, tokens)
        return batches if self._ranks.max(int(joined is None)) or joined is None else [joined]

    def _prepare(self, batches: list[MicroBatch], balancer: Balancer) -> bool:
        """Sets the model up for the step's passes, and returns whether to keep all graphs until λ is known.

        All ranks decide alike, since under ZeRO-3 each pass through a layer is a collective operation.
        """
        learner, costs = self._plan.learner, self._student.costs
        waits = self._plan.uses_distillation and isinstance(balancer, EmaBalancer) and balancer.needs_losses
        waiting = [batch.input_ids.numel() for batch in batches if waits and batch.stream.balanced]
        if costs is None:
            if learner.graphs is not Graphs.auto or len(waiting) < 2 or learner.offload:
                return learner.graphs is Graphs.keep_graph
            return not self._ranks.max(int(not self._host_room.holds(waiting)))
        if learner.graphs is Graphs.keep_graph and self._max_room < math.inf:
            learner = replace(learner, graphs=Graphs.auto)  # They may be what has not fitted.
        largest = max(batch.input_ids.numel() for batch in batches)
        passes = plan_passes(learner, costs, self._room, largest=largest, waiting=waiting)
        keeps_graphs = not self._ranks.max(int(not passes.keeps_graphs))
        self.passes = PassPlan(self._ranks.max(passes.checkpointed), keeps_graphs, passes.need)
        checkpoint_lowest(self._layers, self.passes.checkpointed)
        if self._graphs and len(batches) == 1 and batches[0].tree and not self.passes.checkpointed:
            # A pair of graphs also keeps the gradients of all trained weights.
            fitting = costs.tokens(GRAPH_SHARE * self._room - self._graphs.gradient_bytes, 0)
            self._student.graphed_hidden = self._graphs.reader(batches[0].tree, max_new_tokens=fitting)
        return keeps_graphs

    def _discard_step(self) -> None:
        """Frees the gradients and the cached memory of a step that has failed."""
        self._engine.optimizer.zero_grad()
        if self._graphs:
            self._graphs.turn_off()
        gc.collect()
        torch.cuda.empty_cache()

    @cached_property
    def _layers(self) -> list[Any]:
        model = self._student.model
        return trained_layers(model) if model.supports_gradient_checkpointing else []

    @cached_property
    def _host_room(self) -> GraphRoom:
        """Estimates the memory that a learner on a CPU has for keeping the graphs of several micro-batches.

        Planning takes seconds, so it is deferred to the first step that has several micro-batches.
        """
        room = plan_graph_room(self._plan, self._folder, teacher_folder(self._plan, self._folder), this_machine())
        return replace(room, spare=min(room.spare, SAFE_SHARE * memory()[1]))  # The plan knows no other programs.
