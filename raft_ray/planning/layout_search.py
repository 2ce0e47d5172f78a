"""Finds the first GPU layout for which every stage of a run has room, and sizes vLLM's share of the memory."""

import math
from collections.abc import Iterable, Iterator
from copy import copy, deepcopy
from dataclasses import dataclass, replace
from itertools import chain, product
from operator import attrgetter

from raft_ray.config import Config, Dtype, Method, RolloutConfig, settings
from raft_ray.config.conflicts import conflicts
from raft_ray.config.scope import Scope
from raft_ray.models.locations import teacher_folder
from raft_ray.planning import demands
from raft_ray.planning.demands import Demand
from raft_ray.planning.gpu_layouts import LayoutKeys, candidate_layouts, inference_layout, training_kinds
from raft_ray.planning.memory import CUDA_CONTEXT_BYTES, MAX_ENGINE_SHARE, with_fitting_adapter
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.resources import fits_nodes, stages
from raft_ray.system.machine import GIB, Machine, NodeResources

AMPLE_CONTEXTS = 64
AMPLE_ENGINE_BYTES = 4 * GIB
"""Beside a learner, an engine asks for a KV cache of `AMPLE_CONTEXTS` contexts, and for at least these bytes in all."""
UNSTABLE_IN_FLOAT16 = ("gemma2", "gemma3", "glm4", "granite")
"""The beginnings of the model types whose activations are known to overflow float16. vLLM refuses the first three."""


@dataclass(frozen=True)
class RatedLayout:
    """A layout with the config that results from it, and the demands of its stages for memory."""

    values: LayoutKeys
    config: Config
    demands: list[Demand]

    @property
    def tightest(self) -> Demand:
        """The demand that is largest in relation to its limit."""
        return max(self.demands, key=attrgetter("load"))

    @property
    def excess(self) -> float:
        """The sum of the fractions by which demands exceed their limits."""
        return sum(max(0.0, demand.load - 1) for demand in self.demands)

    @property
    def fits(self) -> bool:
        """Whether all stages have room."""
        return not self.excess


def with_layout(config: Config, values: LayoutKeys) -> Config:
    """Returns a copy of `config` with the `values` of the keys that the user has not set.

    Sections without such values are shared with `config`.
    """
    config = copy(config)
    for section in {key.partition(".")[0] for key in values}:
        setattr(config, section, deepcopy(getattr(config, section)))
    for key in values.keys() & config.run.auto:
        settings.set_value(config, key, values[key])
    return config


def contradicts_user(config: Config) -> bool:
    """Returns whether the layout in `config` conflicts with another key."""
    learner = config.learner
    if "learner.global_batch_size" in config.run.auto:  # It is chosen later, to suit the learners.
        learner = replace(learner, global_batch_size=learner.global_batch_size * learner.num_workers)
    return any(conflicts(replace(config, learner=learner)))


def gpu_dtypes(config: Config, folder: str, machine: Machine) -> list[Dtype]:
    """Returns the precisions in which the model in `folder` may run on the GPUs of `machine`, the best one first.

    Before Ampere, vLLM has no bfloat16. A model that was not trained in float16 may exceed its range on any prompt, so
    float16 is only for a model that has no room in float32.
    """
    if "model.dtype" not in config.run.auto:
        return [config.model.dtype]
    if machine.has_bfloat16:
        return [Dtype.bfloat16]
    is_unstable = model_size(config, folder).model_type.startswith(UNSTABLE_IN_FLOAT16)
    return [Dtype.float32] if is_unstable or config.plan.learners_score else [Dtype.float32, Dtype.float16]


@dataclass(frozen=True)
class LayoutSearch:
    """Searches the GPU layouts of a run. The config is not changed.

    Args:
        folder: the original model's folder or hub name.
        adapter: the settings of the small adapter that is trained if nothing larger fits.
        compares: the run is a comparison, whose other methods must fit as well.
    """

    config: Config
    folder: str
    machine: Machine
    adapter: LayoutKeys
    scope: Scope = Scope.ALL
    compares: bool = False

    def best(self) -> RatedLayout:
        """Returns the first layout that fits or, if none does, the one that comes closest."""
        if layout := _first_fitting(self._rated_layouts()):
            return layout
        # The user's keys rule out every layout. The run's checks will name the conflict.
        return self.complete(next(candidate_layouts(self.config, {}, 1, 1, 1)))

    def complete(self, values: LayoutKeys) -> RatedLayout:
        """Returns a layout in the first precision in which it fits, or else in the one in which it comes closest."""
        dtypes = gpu_dtypes(self.config, self.folder, self.machine)
        layout = _first_fitting(self._rate(values | {"model.dtype": dtype}) for dtype in dtypes)
        assert layout is not None
        return layout

    def _rate(self, values: LayoutKeys, *, trains: bool = True) -> RatedLayout:
        """Completes a layout with vLLM's share and the weight sync, and compares it with the memory."""
        folder = self.folder
        machine = self.machine
        values = dict(values)
        config = with_layout(self.config, values)
        values["rollout.gpu_memory_utilization"] = self._engine_share(config, trains)
        if (fitted := with_fitting_adapter(config, folder, teacher_folder(config, folder), machine)) is not config:
            values["sync.adapter"] = fitted.sync.adapter
        config = with_layout(self.config, values)
        found = list(demands.scoring_demands(self.scope.of(config), folder, machine, config.teacher.num_gpus))
        if any(group.section == "rollout" for group in chain(*stages(self._alone(config), self.scope))) or not trains:
            found.append(demands.engine_demand(config, folder, machine))
        for training in self._trainings(config) if trains else ():
            found += demands.training_demands(training, folder, machine)
        return RatedLayout(values, config, found)

    def _rated_layouts(self) -> Iterator[RatedLayout]:
        precisions = [{"model.dtype": dtype} for dtype in gpu_dtypes(self.config, self.folder, self.machine)]
        searches = [replace(self, machine=machine) for machine in _equal_gpus(self.machine)]
        for kind, precision, search in product(training_kinds(self.config, self.adapter), precisions, searches):
            config = with_layout(self.config, precision)
            for values in candidate_layouts(config, kind, len(search.machine.gpus), *search._gpus_per_process(config)):
                if search._is_allowed(with_layout(config, values)):
                    yield search._rate(values | precision)
        # The layouts above come first, since a later command may train with this command's stored config.
        for precision, search in product(precisions, searches) if Scope.TRAIN not in self.scope else ():
            gpus = search._gpus_per_process(with_layout(self.config, precision))
            yield search._rate(inference_layout(*gpus) | precision, trains=False)

    def _gpus_per_process(self, config: Config) -> tuple[int, int]:
        """Returns the fewest GPUs of one node that hold an engine, and that hold a teacher; 1 if no number does."""
        folder = self.folder
        machine = self.machine
        counts = range(1, max(node.gpus for node in self._nodes()) + 1)

        def holds_engine(gpus: int) -> bool:
            size = model_size(config, folder)
            alone = replace(config, rollout=replace(config.rollout, num_gpus=float(gpus)))
            needed = demands.engine_bytes(alone, folder, machine, gpus) + CUDA_CONTEXT_BYTES + size.incoming_bytes
            splits = gpus.bit_count() == 1 and size.splits_over(gpus)
            return splits and needed + min(machine.gpus) / 100 <= demands.usable_gpu_bytes(machine)

        def holds_teacher(gpus: int) -> bool:
            scoring = demands.scoring_demands(self.scope.of(config), folder, machine, gpus)
            return all(
                each.load <= 1 for each in (*scoring, *demands.preparation_demands(config, folder, machine, gpus))
            )

        engine_gpus = config.rollout.tensor_parallel
        if "rollout.tensor_parallel" in config.run.auto:
            engine_gpus = next(filter(holds_engine, counts), 1)
        return engine_gpus, next(filter(holds_teacher, counts), 1)

    def _nodes(self) -> list[NodeResources]:
        return self.machine.nodes or [NodeResources(self.config.run.local_cpus or math.inf, len(self.machine.gpus))]

    def _is_allowed(self, config: Config) -> bool:
        if contradicts_user(config):
            return False
        needed = (stage for each in self._trainings(config) for stage in stages(each, self.scope | Scope.TRAIN))
        return all(fits_nodes(stage, self._nodes()) for stage in needed)

    def _trainings(self, config: Config) -> Iterator[Config]:
        """Yields the config of each training. Other methods than the run's own are not damped, so they need more."""
        alone = self._alone(config)
        yield alone
        if self.compares:
            yield replace(alone, distill=settings.as_named(config.distill))
        for name in [*self.scope.of(config).run.baselines, *(config.compare.methods if self.compares else ())]:
            if name in list(Method):  # Other names are variants of these, or are refused by the run's checks.
                yield settings.for_method(config, name)

    @staticmethod
    def _alone(config: Config) -> Config:
        return replace(config, run=replace(config.run, baselines=[]))

    def _engine_share(self, config: Config, trains: bool) -> float:
        """Returns the share of a GPU for vLLM: as much as it can use and the other roles leave, but enough to start."""
        size = min(self.machine.gpus)
        least, wanted = (
            demands.engine_bytes(config, self.folder, self.machine, config.rollout.tensor_parallel, contexts) / size
            for contexts in (demands.MIN_CONTEXTS, AMPLE_CONTEXTS)
        )
        usual = RolloutConfig.gpu_memory_utilization
        is_beside_learner = config.learner.num_gpus < 1 and config.plan.shares_gpus and not config.plan.takes_turns
        share = min(max(wanted, AMPLE_ENGINE_BYTES / size), usual) if is_beside_learner else usual
        for training in self._trainings(config) if trains else ():
            share = min(share, demands.engine_room(training, self.folder, self.machine) / size)
        return min(MAX_ENGINE_SHARE, max(math.ceil(100 * least), math.floor(100 * share)) / 100)


def _first_fitting(layouts: Iterable[RatedLayout]) -> RatedLayout | None:
    """Returns the first layout that fits, or else the one that comes closest, or None if there are no layouts."""
    failed = []
    for layout in layouts:
        if layout.fits:
            return layout
        failed.append(layout)
    return min(failed, key=attrgetter("excess"), default=None)


def _equal_gpus(machine: Machine) -> Iterator[Machine]:
    """Yields `machine` with every GPU reduced to the smallest, since Ray does not tell GPUs apart.

    Ray fills one machine's GPUs in order, so the GPUs before the smallest are then yielded in the same way.
    """
    count = len(machine.gpus)
    while count:
        size = min(machine.gpus[:count])
        free = min(machine.free_gpu_memory[:count])
        yield replace(machine, gpus=[size] * count, held=[size - free] * count)
        count = 0 if machine.nodes else machine.free_gpu_memory.index(free)
