"""The local models that write texts: pools of vLLM engines, one pool per model, which all workers of all roles share.

    worker ── requests ──> EnginePool ──> EngineActor refine-NAME-0     one call at a time per engine, so that a call's
    worker ── requests ──>  (a queue)  └> EngineActor refine-NAME-1     texts depend on its requests and its seed alone

Engines start with the first call, since none is needed where the cache knows everything, or with `start`. One that dies
is started again by Ray, and its call repeated, unless it dies twice before it is ready. The original model's first
engine is held against transformers before any of them writes; other models are taken as vLLM serves them, as endpoints
are.

Between their calls, the engines' processes compute the small models of their callers (`raft_ray.models.small_models`).
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any, Unpack

import ray

from actors.engine.completions import Completer
from actors.engine.vllm_engine import gpu_start_lock
from actors.runtime.cluster import here, log_to_file, no_cpu_options, on_node, sized_by, use_threads
from actors.runtime.remote import MAX_FAILED_STARTS, ActorLost, Hung, Limits, Timeout, failed_twice, patiently, within
from raft_ray.config import Config, ModelConfig, RefineConfig, RolloutConfig
from raft_ray.config.refine import SELF
from raft_ray.errors import ModelError, RaftError
from raft_ray.generation.named_models import is_local_model, model_config
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.models import load_chat, model_context, settled, source, weights_folder
from raft_ray.models.chat import Chat
from raft_ray.models.probe import LogprobCheck, reference_probe
from raft_ray.models.small_models import Host, hosted_by, share_gpu
from raft_ray.planning.model_sizes import model_size
from raft_ray.system.announce import announce
from raft_ray.system.timeline import timed

PING = 60.0
"""Seconds within which a pool must answer a ping, although its vLLM engines' work may take hours."""
GPU_MEMORY_FRACTION = 0.9
"""The fraction of its share of a GPU's memory that a vLLM engine takes."""
HELPER_CONTEXT = 8192
"""The least context of a model of `refine.models` that reads more, and for which none is set."""


@dataclass(frozen=True)
class PoolPlan:
    """Describes a pool of vLLM engines: the local model, the number of engines, and their resources."""

    name: str
    """`self`, or a key of `refine.models`."""
    model: ModelConfig
    folder: str
    """The model's location as resolved by the driver, since other nodes have a different `~` and other caches."""
    engines: int
    resources: RolloutConfig
    """The `rollout` config section, with the resources of this model's vLLM engines."""
    context: int | None = None
    """The tokens that an engine holds, if it needs fewer than the model reads."""

    @property
    def checked(self) -> bool:
        """Whether the first vLLM engine is checked against transformers.

        Only the original model is, and only if it does not span GPUs, which would be too large for the check.
        """
        return self.name == SELF and self.resources.tensor_parallel == 1

    @property
    def restarts(self) -> dict[str, int]:
        """Ray's restart and retry options for each vLLM engine, and for the pool, whose engines end with it."""
        return {"max_restarts": self.resources.max_restarts, "max_task_retries": self.resources.max_failures}


def plan_pool(config: Config, name: str) -> PoolPlan:
    """Returns the plan of the vLLM engine pool for the local model `name`."""
    model, own = model_config(config, name), config.rollout
    if name == SELF:
        own = config.refining_engine
        # `rollout.gpu_memory_utilization` may count on a GPU that other engines do not share.
        if own.num_gpus and (config.refine.actors > 1 or len(config.refine.local_models) > 1):
            own = replace(
                own, gpu_memory_utilization=min(own.gpu_memory_utilization, GPU_MEMORY_FRACTION * own.num_gpus)
            )
        return PoolPlan(name, model, settled(source(model)), config.refine.actors, own)
    section = config.refine.models[name]
    own = replace(own, num_cpus=section.num_cpus, num_gpus=section.num_gpus, tensor_parallel=section.tensor_parallel)
    if section.num_gpus:
        own = replace(own, gpu_memory_utilization=GPU_MEMORY_FRACTION * min(1.0, section.num_gpus))
    folder = settled(source(model))
    if model.context is None:
        # Its prompts hold the same rows, but in other tokens, and beside examples or a second answer.
        needed = max(HELPER_CONTEXT, 2 * model_context(source(config.model), config.model))
        if needed < model_context(folder, model):
            model = replace(model, context=needed)
    if not own.num_gpus:
        cache = model_size(replace(config, model=model), folder).engine_cache_gib(model_context(folder, model))
        own = replace(own, kv_cache_gib=max(own.kv_cache_gib, cache))
    return PoolPlan(name, model, folder, section.actors, own)


class _RunningPools:
    """The pools that run at one time. Pools of other plans end them, since those may need their GPUs."""

    def __init__(self) -> None:
        self._plans: list[PoolPlan] = []
        self._handles: dict[str, Any] = {}

    def of(self, plans: Sequence[PoolPlan], run_dir: str) -> dict[str, Any]:
        """Returns an `EnginePool` for each plan, by model name."""
        if list(plans) != self._plans:
            self.close()
            self._plans = list(plans)
            overlapped = sum(plan.engines for plan in plans) > 1
            for plan in plans:
                actor: Any = ray.remote(EnginePool).options(**no_cpu_options(), **on_node(), **plan.restarts)
                self._handles[plan.name] = actor.remote(plan, sized_by(plan.resources, overlapped=overlapped), run_dir)
        return self._handles

    def close(self) -> None:
        """Ends the pools, and with them their engines."""
        for handle in self._handles.values():
            ray.kill(handle)
        self._plans, self._handles = [], {}


_shared: ContextVar[_RunningPools] = ContextVar("shared")


@contextmanager
def shared_engines() -> Iterator[None]:
    """Lets consecutive stages in the block use the same engines, if their plans agree. No other model may need room."""
    with closing(_RunningPools()) as pools, _shared.set(pools):
        yield


@contextmanager
def engine_pools(plans: Sequence[PoolPlan], run_dir: str) -> Iterator[dict[str, Any]]:
    """Yields an `EnginePool` for each plan, by model name. They end with the block, or with `shared_engines`."""
    with closing(_RunningPools()) as own:
        yield _shared.get(own).of(plans, run_dir)


class EngineActor:
    """An actor that runs one vLLM engine, with its model's tokenizer and chat template.

    Args:
        checked: compare vLLM with transformers at start-up, and raise `ModelError` if they disagree.
    """

    def __init__(self, plan: PoolPlan, name: str, run_dir: str, checked: bool = False) -> None:
        log_to_file(Path(run_dir), name)
        self._plan, self._name, self._checked = plan, name, checked
        self._loaded = plan.folder
        use_threads(plan.resources.threads)

    @cached_property
    def _completer(self) -> Completer:
        """Starts the vLLM engine within a call, whose caller sees a death. Ray repeats a constructor unseen."""
        from actors.engine.vllm_engine import Engine

        announce(self._name, "starting")
        plan, folder = self._plan, self._plan.folder
        context, chat = plan.context or model_context(folder, plan.model), load_chat(folder, plan.model)
        # First: the two models need not fit together, and vLLM changes some of transformers' classes.
        probe = self._reference(chat, context) if self._checked else None
        with timed("starts vLLM"):
            engine = Engine(folder, plan.model, plan.resources, context=context, own_seeds=True)
        if probe and (by := probe.difference(engine.logprobs(probe.prompt, probe.answer))):
            raise ModelError(
                f"model.path={plan.model.path}: vLLM and transformers compute it differently, {by}, so {self._name} on "
                f"{here()} would not write as the model does; try other versions of the two"
            )
        if plan.resources.tensor_parallel == 1:
            share_gpu()
        return Completer(engine, chat, context)

    def _reference(self, chat: Chat, context: int) -> LogprobCheck:
        """Returns the log-probabilities that transformers computes, on the device that the engine takes afterwards."""
        import torch

        plan = self._plan
        gpus = plan.resources.num_gpus if torch.cuda.is_available() else 0
        with gpu_start_lock().acquire(timeout=plan.resources.timeout) if gpus else nullcontext():
            return reference_probe(plan.folder, plan.model, chat, context, gpus)

    def ready(self) -> str:
        """Starts the vLLM engine, and returns the actor's host name."""
        _ = self._completer
        return here()

    def generate(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        """Generates a text for each request with this actor's vLLM engine, without special tokens or thinking."""
        complete = self._completer
        announce(self._name, "generating", requests=len(requests))
        return complete(requests, **sampling)

    def load(self, folder: str) -> None:
        """Switches the engine to the weights and the chat template of another model of the same shape."""
        if folder != self._loaded:
            self._completer.engine.load_weights(weights_folder(folder, self._plan.model))
            self._completer = replace(self._completer, chat=load_chat(folder, self._plan.model))
            self._loaded = folder

    def use[T](self, work: Callable[[Completer], T]) -> T:
        """Returns the result of `work`, which generates with this actor's engine."""
        return work(self._completer)

    def compute(self, work: Callable[[], list[Any]]) -> list[Any]:
        """Returns the result of a small model's `work`. After a restart, the engine takes its memory first."""
        _ = self._completer
        return work()


@dataclass(frozen=True)
class _Handle:
    who: str
    """Name and node, for messages."""
    handle: Any
    start: float
    """The vLLM engine's start-up time in seconds."""


class EnginePool:
    """An asyncio actor that routes each call to a free vLLM engine.

    Args:
        options: Ray options for each engine's actor, built by the caller, which knows the run's environment.
    """

    def __init__(self, plan: PoolPlan, options: dict[str, Any], run_dir: str) -> None:
        self._plan = plan
        self._options = options
        self._run_dir = run_dir
        self._free: asyncio.Queue[_Handle | RaftError] = asyncio.Queue()
        """The idle vLLM engines. One that failed to start is represented by its error."""
        self._starting: list[asyncio.Task[RaftError | None]] = []
        self._limits = Limits()

    async def start(self) -> None:
        """Starts the pool's vLLM engines in the background, unless they have been started already."""
        if not self._starting:
            self._starting = [asyncio.create_task(self._start(number)) for number in range(self._plan.engines)]

    async def generate(self, requests: Sequence[Request], **options: Any) -> list[Completion]:
        """Generates completions on a free vLLM engine. If retries fail, raises `RaftError` with engine, node and
        cause."""
        await self.start()
        async with self._free_engine() as engine:
            return await self._generated(engine, requests, options)

    async def compute(self, work: Callable[[], list[Any]]) -> list[Any] | None:
        """Returns the result of a small model's `work` from a free engine's process. It starts no engine for that."""
        if not self._starting:
            return None
        most = self._plan.resources.timeout
        async with self._free_engine() as engine:
            return await self._result(engine, engine.handle.compute.remote(work), most, most, "checking texts")

    @asynccontextmanager
    async def _free_engine(self) -> AsyncIterator[_Handle]:
        engine = await self._free.get()
        try:
            if isinstance(engine, RaftError):
                raise engine
            yield engine
        finally:
            self._free.put_nowait(engine)

    async def _generated(
        self, engine: _Handle, requests: Sequence[Request], options: dict[str, Any]
    ) -> list[Completion]:
        own, tokens = self._plan.resources, options["max_new_tokens"]
        # `rollout.timeout` is meant for answers of `rollout.max_new_tokens`. Votes say nothing of how long texts take.
        kind, most = f"generate {tokens}", own.timeout * max(1.0, tokens / own.max_new_tokens)
        call, begun = engine.handle.generate.remote(requests, **options), time.monotonic()
        completions = await self._result(engine, call, self._limits.of(kind, most, len(requests)), most, "generating")
        self._limits.took(kind, time.monotonic() - begun, len(requests))
        return completions

    async def _result(self, engine: _Handle, call: Any, usual: float, most: float, doing: str) -> list[Any]:
        """Waits for a call of one engine. If that hangs it is killed, and Ray restarts it and repeats the call.

        Args:
            usual: the seconds that the first attempt may take.
            most: the seconds that each further attempt may take.
        """
        own = self._plan.resources
        # After a crash Ray starts it again within the call, unseen from here.
        limit = usual + engine.start
        for attempt in count():
            try:
                result: list[Any] = await within(call, limit, engine.who, doing)
                break
            except Hung as hung:
                ray.kill(engine.handle, no_restart=False)
                if attempt == own.max_failures:
                    raise RaftError(
                        f"{hung}; it was killed and started again {attempt} times; if it is slow, raise rollout.timeout"
                    ) from None
                limit = most + own.timeout * self._plan.checked  # Allow time for the restart.
        return result

    async def ping(self) -> None:
        """Does nothing. Callers use the reply to check that the pool actor is alive during a long generation."""

    async def _start(self, number: int) -> RaftError | None:
        """Starts a vLLM engine and adds it to the idle queue. On failure, queues and returns the error instead."""
        own, checked = self._plan.resources, self._plan.checked
        name = f"refine-{self._plan.name}-{number}"
        options = self._plan.restarts | self._options
        actor: Any = ray.remote(EngineActor)
        arguments = (self._plan, name, self._run_dir, checked and number == 0)
        try:
            handle = actor.options(name=name, **options).remote(*arguments)
        except ValueError:
            # An earlier vLLM engine keeps the name until it has exited.
            handle = actor.options(**options).remote(*arguments)
        who, begun = f"EngineActor {name} on ", time.monotonic()
        try:
            limit = Timeout(own.timeout, "rollout.timeout") * (1 + checked)  # The model is loaded twice.
            node: str = await _ready(handle, limit, f"EngineActor {name}")
            if checked and number and (refused := await self._starting[0]):
                raise refused
        except RaftError as error:
            ray.kill(handle)
            self._free.put_nowait(error)
            return error
        self._free.put_nowait(_Handle(who + node, handle, round(time.monotonic() - begun)))
        return None


async def _ready(handle: Any, limit: float, who: str) -> str:
    """Starts a `EngineActor`'s vLLM engine and returns its host. Raises `RaftError` if it hangs, or fails twice."""
    failures: list[ActorLost] = []
    while len(failures) < MAX_FAILED_STARTS:
        try:
            node: str = await within(handle.ready.options(max_task_retries=0).remote(), limit, who, "starting")
            return node
        except Hung:
            raise
        except ActorLost as error:
            failures.append(error)
            # This call is repeated until Ray has restarted the process.
            with suppress(ActorLost):
                await within(handle.__ray_ready__.options(max_task_retries=-1).remote(), limit, who, "restarting")
    raise failed_twice(failures[0])


def model_of(refine: RefineConfig, name: str, pools: dict[str, Any]) -> Generate:
    """Returns the generate function of a model (`self`, or a key of `refine.models`), using its pool or its
    endpoint."""
    if name not in pools:
        from raft_ray.generation.endpoint import Endpoint

        return Endpoint(name, refine.models[name])
    pool = pools[name]

    def generate(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        call = pool.generate.remote(requests, **sampling)
        completions: list[Completion] = patiently(call, pool.ping.remote, PING, "an EnginePool")
        return completions

    return generate


def small_model_host(pools: Mapping[str, Any]) -> Host | None:
    """Returns a host for small models on the engines of the first pool, or None if there is no pool."""
    if not pools:
        return None
    pool = next(iter(pools.values()))
    return lambda work: patiently(pool.compute.remote(work), pool.ping.remote, PING, "an EnginePool")


@contextmanager
def single_model(config: Config, name: str, run_dir: str) -> Iterator[Generate]:
    """Yields the generate function of the model `name`. A local model runs on one vLLM engine until the block ends.

    The small models compute in that engine's process meanwhile.
    """
    plans = [replace(plan_pool(config, name), engines=1)] if is_local_model(config.refine, name) else []
    with engine_pools(plans, run_dir) as pools, hosted_by(small_model_host(pools)):
        yield model_of(config.refine, name, pools)
