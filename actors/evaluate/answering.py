"""Runs probes on an `EngineActor` that loads each model in turn. Every answer is kept in the run's cache of texts."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Unpack

from actors.engine.completions import Completer
from actors.generation.engines import EngineActor, PoolPlan
from actors.runtime.cluster import sized_by
from actors.runtime.process import Process, process
from actors.runtime.remote import timeout_of
from actors.runtime.remote_counts import RemoteCount, remote_count
from raft_ray import models
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.config.refine import SELF
from raft_ray.evaluate.answers import Answers
from raft_ray.evaluate.facts_kept import FACTS_CONTEXT, fact_limit
from raft_ray.evaluate.probing import BatchResult, Probe, ProbeBatch, ProbeRun, make_probes
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.versions import VLLM
from raft_ray.generation.cache import CachedGenerate, Store, across_runs
from raft_ray.generation.named_models import shared_identity
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.models.chat import Chat
from raft_ray.models.probe import PROBE_TOKENS, LogprobCheck, shortened
from raft_ray.system.announce import announce

NAME = "evaluate"
TEMPLATE_TOKENS = 128
"""Spare context tokens, since later models' chat templates may be longer than the first model's."""


@dataclass
class AnsweringEngine:
    """The driver's side of the evaluation's engine."""

    actor: Process
    config: Config
    store: Store
    context: int
    folder: str
    """The model that is loaded."""

    def load(self, folder: str) -> None:
        """Switches the engine to the model in `folder`."""
        self.actor.call("load", folder)
        self.folder = folder

    @property
    def chat(self) -> Chat:
        """The chat template of the loaded model."""
        return models.load_chat(self.folder, self.config.model)

    def cache_key(self) -> list[Any]:
        """Returns the loaded model's identity, vLLM settings and chat format, as the key of the user's cache."""
        rollout, prompt = self.config.rollout, self.chat.prompt([{"role": "user", "content": "?"}])
        engine = [VLLM, rollout.num_gpus > 0, rollout.tensor_parallel, *shown(rollout.vllm).items()]
        return [shared_identity(self.folder, self.config.model), engine, prompt]

    def generate(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        """Generates a text for each request with the loaded model."""
        return list(self.actor.call("use", lambda completer: completer(requests, **sampling)))

    def run(
        self, probes: Sequence[Probe], report: Callable[[int, int, int], None], *, is_base: bool = False
    ) -> ProbeRun:
        """Has the loaded model answer the probes' questions, and returns the complete run.

        Args:
            report: is called with the round, its answers so far and its questions.
            is_base: other runs may reuse the answers from the user's cache.
        """
        config = self.config
        run = ProbeRun(probes, config.eval.batch, temperature=config.eval.temperature, seed=config.run.seed)
        who = json.dumps([models.model_identity(self.folder), self.context, shown(config.model), VLLM])
        kept = partial(_kept, who, self.store, self.cache_key() if is_base else None)
        while batch := run.take():
            progress = partial(_report_after, partial(report, run.round), run.done, run.total)
            progress(0)
            with remote_count(progress) as count:
                result = self.actor.call("use", partial(_work, batch, run.calls, kept, count))
            progress(len(result.answers))
            run.finished(result)
        return run

    def logprob_check(self, answers: Answers) -> LogprobCheck | None:
        """Returns the start of a long answer with vLLM's log-probabilities, or None without answers.

        They are later compared with those of transformers, to check that vLLM computes the model correctly.
        """
        pairs = [
            (answer.prompt, answer.token_ids[: min(PROBE_TOKENS, max(0, self.context - len(answer.prompt) - 1))])
            for _, answer in sorted(answers.items())
        ]
        prompt, answer = max(pairs, key=lambda pair: (len(pair[1]), -len(pair[0])), default=([], []))
        if not answer:
            return None
        prompt = shortened(prompt)
        logprobs = self.actor.call("use", lambda completer: completer.engine.logprobs(prompt, answer))
        return LogprobCheck(prompt, answer, logprobs, self.config.model.dtype)


@contextmanager
def answering_engine(folder: str, config: Config, asked: Questions, store: Store) -> Iterator[AnsweringEngine]:
    """Starts an engine on the model in `folder`, with no more context than the questions need."""
    chat, rollout = models.load_chat(folder, config.model), config.lone_engine
    probes = make_probes(config, replace(asked, for_base=True), chat)
    questions = [question for probe in probes for question in probe.questions({}).values()]
    longest = max(max(question.limit, question.reserve) for question in questions)
    # The KV cache must hold one whole context.
    needed = TEMPLATE_TOKENS + max(len(chat.prompt(one.chat)) + max(one.limit, one.reserve) for one in questions)
    if config.eval.facts_rows != 0:
        needed = max(needed, fact_limit(config, FACTS_CONTEXT))
    context = min(models.model_context(folder, config.model), needed)
    arguments = PoolPlan(SELF, config.model, folder, 1, rollout, context), NAME, config.run.dir
    with process("EngineActor", EngineActor, arguments, sized_by(rollout), timeout_of(config, "rollout")) as actor:
        actor.call("ready")
        actor.timeout *= max(1.0, longest / rollout.max_new_tokens)
        yield AnsweringEngine(actor, config, store, context, folder)


def _report_after(report: Callable[[int, int], None], before: int, total: int, done: int) -> None:
    if total:
        report(before + done, total)


def _work(
    batch: ProbeBatch, number: int, kept: Callable[[Generate], Generate], done: RemoteCount, completer: Completer
) -> BatchResult:
    """Does a batch in the engine's process. `done` is set to its answers so far, counting unfinished ones in part."""
    if batch.questions:
        announce(NAME, "answering", number)
    generate = replace(completer, own_seeds=batch.is_sampled, on_progress=done.set)
    return batch.run(kept(generate), completer.chat, completer.context)


def _kept(who: str, store: Store, shared_as: list[Any] | None, generate: Generate) -> Generate:
    """Returns `generate` behind the run's cache and, for a model with the key `shared_as`, behind the user's."""
    if shared_as is not None:
        generate = across_runs(generate, shared_as)

    def cached(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        def with_run_seed(requests: Sequence[Request], **_: Unpack[Sampling]) -> list[Completion]:
            # The cache derives a seed for each model, but models are compared more sharply with the same one.
            return generate(requests, **sampling)

        return CachedGenerate(with_run_seed, who, store, "answers", scope="evaluation")(requests, **sampling)

    return cached
