"""Estimates roughly how long a run takes, from the tokens that its models read and write.

The unit of work is one token's forward pass, which takes two operations per parameter. The first steps of the training
correct the estimate (`actors.runtime.forecast`).
"""

import timeit
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from raft_ray.config import Config, EvalConfig
from raft_ray.config.scope import Scope
from raft_ray.distill.damping import READ_TOKENS, SAMPLE_TOKENS, TAUGHT_TOKENS
from raft_ray.distill.order import RowOrder
from raft_ray.distill.reused_targets import GROUP_ROWS
from raft_ray.distill.streams import Response, Stream
from raft_ray.maths.sequences import common_prefix_length

START_SECONDS = 60
"""The time for starting Ray, the engines and the learners."""
CPU_EFFICIENCY = 0.7
"""The share of the rate of a large matrix product that a model's forward pass reaches."""
GPU_RATE = 3e13
"""The assumed operations per second of a GPU."""
GPU_TOKEN_SECONDS = 0.02
"""The assumed time between two tokens of a response on a GPU, however small the batch is."""
WRITTEN_TOKEN = 1.8
"""The cost of generating a token, relative to reading one."""
QUESTION_TOKENS = 32
"""The usual tokens of a neighbour or of a general-knowledge question, with its answer."""
PROMPT_TOKENS = 48
"""The usual tokens of a rehearsed or an evaluated general prompt."""
GENERAL_QUESTIONS = 170
"""About how many general-knowledge questions are shipped for rehearsal."""
_ALL_ROWS = {"ifeval": 541, "general": 60, "facts": 450}
"""The number of questions of each part of the evaluation if no key limits it."""


@dataclass(frozen=True)
class Workload:
    """The size of a run's model and table. Token counts are means over the rows."""

    parameters: int
    chats: int
    rows: int
    test_rows: int
    prompt_tokens: float
    answer_tokens: float
    contexts: int = 0
    """The number of rows with a context for the teacher."""
    context_tokens: float = 0.0
    """The mean length of these contexts."""
    streams: Sequence[Stream] = ()
    """The streams beside the table."""


@dataclass(frozen=True)
class Duration:
    """The estimated seconds of a run's parts."""

    preparation: float
    steps: int
    step: float
    evaluation: float

    @property
    def total(self) -> float:
        return self.preparation + self.steps * self.step + self.evaluation


def own_tokens(prompts: Sequence[list[int]]) -> float:
    """Returns the mean length of the prompts after the beginning that all of them share, which is computed once."""
    return fmean(map(len, prompts)) - (common_prefix_length(min(prompts), max(prompts)) if len(prompts) > 1 else 0)


def operations_per_second(config: Config, folder: str | None = None) -> float:
    """Returns the rate at which the learners compute.

    A CPU's is measured within seconds, by a pass of the model in `folder` if possible, and else by a matrix product.
    """
    if config.learner.num_gpus:
        return GPU_RATE * config.learner.num_workers
    import torch

    from raft_ray.planning.pass_timing import pass_rate

    if folder is not None and (rate := pass_rate(folder, config.model)):
        return rate
    matrix = torch.ones(768, 768, dtype=getattr(torch, config.model.dtype.value))
    times: list[float] = []
    while len(times) < 30 and sum(times) < 1:  # One product can take seconds in a precision that the CPU lacks.
        times.append(timeit.timeit(lambda: matrix @ matrix, number=1))
    return CPU_EFFICIENCY * 2 * len(matrix) ** 3 / min(times)


def estimate_duration(config: Config, scope: Scope, workload: Workload, rate: float, models: int = 1) -> Duration:
    """Estimates one training with an empty cache.

    Args:
        rate: the operations per second, from `operations_per_second`.
        models: the number of models that are evaluated with it.
    """
    config = scope.of(config)
    learner = config.learner
    steps = RowOrder(workload.chats, learner.global_batch_size, learner.epochs, 0, learner.max_steps).steps
    token = 2 * workload.parameters / rate
    step = token * _step_tokens(config, workload)
    if learner.num_gpus and config.samples:
        step += GPU_TOKEN_SECONDS * config.longest_rollout
    evaluation = models * token * _evaluation_tokens(config.eval, workload) if config.eval.enabled else 0.0
    return Duration(START_SECONDS + token * _preparation_tokens(config, workload), steps, step, evaluation)


def _step_tokens(config: Config, workload: Workload) -> float:
    distill = config.distill
    # The backward pass costs one forward pass for the activations, and another for weights that are trained.
    trained = 2 if config.trains_adapter else 3
    trained += config.learner.gradient_checkpointing
    row = workload.prompt_tokens + workload.answer_tokens
    per_row = trained * row
    if config.uses_distillation and not distill.off_policy:
        response = min(workload.answer_tokens, config.rollout.max_new_tokens)
        per_row += 2 * row + 2 * workload.prompt_tokens + (trained + 1 + WRITTEN_TOKEN) * response
    tokens = config.learner.global_batch_size * workload.rows / workload.chats * per_row
    for stream in workload.streams:
        # The teacher scores a stored response only once.
        passes = trained + (1 + WRITTEN_TOKEN if stream.response is Response.sampled else 0)
        tokens += stream.rows * stream.usual_tokens * passes / stream.every
    return tokens


def _preparation_tokens(config: Config, workload: Workload) -> float:
    distill = config.distill
    written = (workload.rows - workload.contexts) * distill.rewordings * float(QUESTION_TOKENS)
    if distill.pool.rows:
        written += distill.pool.count * QUESTION_TOKENS
    if config.refine.enabled:
        written += workload.rows * config.refine.attempts * (workload.prompt_tokens + 2 * workload.answer_tokens)
    if distill.rehearsal.rows:
        written += distill.rehearsal.count * (
            (1 + config.invents_prompts) * PROMPT_TOKENS + distill.rehearsal.max_new_tokens
        )
    if distill.neighbours.rows:
        general = GENERAL_QUESTIONS if distill.neighbours.general is None else distill.neighbours.general
        written += (2 * distill.neighbours.count + general) * QUESTION_TOKENS
    read = 0.0
    if distill.damping.rank:
        table = workload.rows * (workload.prompt_tokens + workload.answer_tokens)
        read += SAMPLE_TOKENS + min(max(table, TAUGHT_TOKENS), READ_TOKENS)
    if distill.neighbours.rows and not distill.damping.rank:  # Otherwise the damping's pass gives their targets.
        read += (distill.neighbours.count + GENERAL_QUESTIONS) * QUESTION_TOKENS
    if distill.off_policy:  # The teacher scores each answer once, and reads a context once for a group of rows.
        read += workload.rows * (workload.prompt_tokens + workload.answer_tokens)
        read += workload.contexts * workload.context_tokens / GROUP_ROWS
    return WRITTEN_TOKEN * written + read


def _evaluation_tokens(evaluation: EvalConfig, workload: Workload) -> float:

    def rows(part: str, limit: int | None) -> int:
        return _ALL_ROWS[part] if limit is None else min(limit, _ALL_ROWS[part])

    def answered(limit: int) -> float:
        return PROMPT_TOKENS + WRITTEN_TOKEN * min(0.8 * limit, 400)

    return (
        workload.test_rows * (2 * workload.prompt_tokens + (1 + WRITTEN_TOKEN) * workload.answer_tokens)
        + rows("ifeval", evaluation.ifeval_rows) * answered(evaluation.ifeval_max_new_tokens)
        + rows("general", evaluation.general_rows) * 1.5 * answered(evaluation.general_max_new_tokens)
        + rows("facts", evaluation.facts_rows) * WRITTEN_TOKEN * QUESTION_TOKENS
    )
