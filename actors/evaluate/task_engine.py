"""Has models take the tasks of `eval.tasks` on an engine of their own, whose context holds few-shot prompts.

driver: lm-eval's evaluator ── TaskModel ── batches of token ids ──> EngineActor
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import batched
from typing import Any

from actors.engine.completions import Completer
from actors.engine.vllm_engine import seed_worker
from actors.generation.engines import EngineActor, PoolPlan
from actors.runtime.cluster import sized_by
from actors.runtime.process import Process, process
from actors.runtime.remote import timeout_of
from raft_ray import models
from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.errors import ModelError
from raft_ray.evaluate.task_model import Read, TaskModel, TaskRequest
from raft_ray.evaluate.tasks import load_tasks, take_task
from raft_ray.planning.model_sizes import model_size

MIN_CONTEXT = 4096
"""The engine's context, unless `model.context` is longer or the model reads less."""
READ_TOKENS = 8192
"""A call has the time of one rollout batch for each this many tokens of prompts."""


def take_tasks(
    folders: Mapping[str, str], config: Config, report: Callable[[str, int, int], None]
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields each model's name with its `tasks` and `task_values`. The models must be able to share an engine."""
    first, manager = next(iter(folders.values())), load_tasks(config.eval)
    context = models.model_context(first, config.model)
    with suppress(ModelError):  # Not every model states its limit.
        context = max(context, min(MIN_CONTEXT, models.model_context(first, replace(config.model, context=None))))
    rollout = config.lone_engine
    cache = model_size(config, first).engine_cache_gib(context)
    rollout = replace(rollout, kv_cache_gib=max(rollout.kv_cache_gib, cache))
    arguments = PoolPlan(SELF, replace(config.model, context=context), first, 1, rollout), "evaluate", config.run.dir
    with process("EngineActor", EngineActor, arguments, sized_by(rollout), timeout_of(config, "rollout")) as actor:
        actor.call("ready")
        for name, folder in folders.items():
            actor.call("load", folder)
            chat = models.load_chat(folder, config.model)
            parts: dict[str, Any] = {"tasks": {}, "task_values": {}}
            for entry in dict.fromkeys(config.eval.tasks):
                read = partial(_in_batches, actor, config, partial(report, f"{entry} of {name}"))
                model = TaskModel(read, chat, context, thinks=config.model.thinking and config.eval.task_chat)
                for task, part in take_task(model, entry, manager, config.eval):
                    parts["tasks" if "score" in part else "task_values"][task] = part | {"shortened": model.shortened}
            yield name, parts


def _in_batches(
    actor: Process, config: Config, report: Callable[[int, int], None], readings: Sequence[TaskRequest]
) -> list[Read]:
    found: list[Read] = []
    for batch in batched(readings, config.eval.batch, strict=False):
        report(len(found), len(readings))
        written = max(reading.wanted.get("max_tokens", 1) for reading in batch) / config.rollout.max_new_tokens
        read = sum(len(reading.prompt) for reading in batch) / READ_TOKENS
        actor.timeout = timeout_of(config, "rollout") * max(1.0, written + read)
        found += actor.call("use", partial(_read, batch, config.run.seed + len(found)))
        report(len(found), len(readings))
    return found


def _read(readings: Sequence[TaskRequest], seed: int, completer: Completer) -> list[Read]:
    """Answers a batch in the engine's process."""
    completer.engine.llm.collective_rpc(seed_worker, args=(seed,))
    outputs = completer.engine.read([each.prompt for each in readings], [each.wanted for each in readings])
    found = []
    for reading, output in zip(readings, outputs, strict=True):
        positions = zip(reading.prompt[1:], (output.prompt_logprobs or [])[1:], strict=False)
        given = [(position[token].logprob, position[token].rank == 1) for token, position in positions]
        written = output.outputs[0]
        following = {token: each.logprob for token, each in written.logprobs[0].items()} if written.logprobs else {}
        found.append(Read(written.text, given, following))
    return found
