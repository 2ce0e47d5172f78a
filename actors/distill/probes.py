"""Measurements of the student during training, which all ranks make together.

At start-up they test whether rows may share prompts, and compute log-probabilities that the vLLM engines must
reproduce. At evaluations they measure drift on the original model's own answers (`raft_ray.evaluate.drift`), without a
second copy of the model.
"""

import math
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import torch

from actors.engine.weights import gathered
from raft_ray import models
from raft_ray.config import Dtype, ModelConfig, SyncConfig, TrainingPlan
from raft_ray.distill.student import sharing_error
from raft_ray.errors import ModelError
from raft_ray.models.architectures import attention_window
from raft_ray.models.head import Head, Pair, response_hidden
from raft_ray.models.output_measures import Drift, drift_between, mean_answer_loss
from raft_ray.models.probe import PROBE_TOKENS, LogprobCheck, model_logprobs, shortened
from raft_ray.models.prompts import EncodedRows

# Keyed by whether the model uses half precision. Each is several times the rounding error.
SHARING_ERROR = {False: 1e-3, True: 0.1}
"""The tolerated relative difference of hidden states with a shared prompt
(`raft_ray.distill.student.sharing_error`)."""
FIRST_LATER_PROBE = 8


def may_share_prompts(
    engine: Any, plan: TrainingPlan, table: EncodedRows, mean: Callable[[float], float]
) -> tuple[bool, str | None]:
    """Tests on the longest rows whether an answer and a rollout can share one copy of their prompt in a forward pass.

    Args:
        engine: the DeepSpeed engine around a `Student`.
        mean: averages a value over all ranks, which must decide alike.

    Returns:
        Whether to share prompts, and a notice for the user, if any.

    Raises:
        ModelError: if `learner.share_prompt=true` is impossible, or the test left the DeepSpeed engine unusable.
    """
    wanted = plan.learner.share_prompt
    if wanted is False:
        return False, None
    length = plan.rollout.max_new_tokens
    model, allowed = engine.module.model, SHARING_ERROR[plan.model.dtype is not Dtype.float32]
    window = attention_window(model.config.get_text_config()) or math.inf
    # The row with the highest position, and that with the most tokens: some layers go by a token's index.
    rows = {row.row: row for row in (table.nearest(sys.maxsize, length), table.nearest(sys.maxsize))}
    error = 0.0
    for row in rows.values():
        if len(row.prompt) + max(len(row.answer), length) > window:  # Half precision may hide a few tokens too many.
            why = f"it attends to {window} tokens"
            break
        row = replace(row, answer=row.answer or row.prompt[-1:] * 2)
        response = (row.answer * (length // len(row.answer) + 1))[:length]
        with evaluating(engine):
            error = mean(sharing_error(engine, row, response, engine.device))
        if not error <= allowed:
            why = f"relative difference {error:.2g}, rounding makes at most {allowed:g}"
            break
    else:
        return True, None
    found = (
        f"{type(model).__name__} computes other hidden states for a row of {len(row.prompt)} + {len(row.answer)} + "
        f"{length} tokens that shares its prompt ({why})"
    )
    if wanted:
        raise ModelError(f"learner.share_prompt=true: {found}; set learner.share_prompt=false")
    if math.isinf(error) and plan.learner.zero_stage == 3:
        # Its forward pass was left half-way, and ZeRO-3 holds parameters until its end.
        raise ModelError(f"learner.zero_stage=3: {found}; set learner.share_prompt=false")
    return False, f"prompts are not shared: {found}"


def probed_versions(plan: TrainingPlan) -> int:
    """Returns after how many weight updates, beyond the first load, vLLM's log-probabilities are verified.

    Each such update carries a probe: a text with the learner's log-probabilities, which vLLM must reproduce.

    The first load has the weights of the model's files, so it cannot show that an engine ignores an update. An engine
    that sleeps wakes from a new backup for the second version, and from a kept one for the third. In flight, an engine
    has no time for a probe.
    """
    if plan.takes_turns:
        return 2
    return int(not plan.sync.in_flight)


def is_probed_later(config: SyncConfig, version: int) -> bool:
    """Returns whether `version` is one of 8, 16, 32, ..., which carry a probe too.

    The first updates of a warm-up change the log-probabilities by less than rounding does.
    """
    return version >= FIRST_LATER_PROBE and version.bit_count() == 1 and not config.in_flight


def make_probe(engine: Any, config: ModelConfig, folder: str, table: EncodedRows) -> LogprobCheck:
    """Computes the student's log-probabilities on one row, which vLLM engines with the same weights must reproduce."""
    row = table.nearest(PROBE_TOKENS)
    # The engine must have room for a token after it.
    room = models.model_context(folder, config) - len(row.prompt) - 1
    prompt, answer = shortened(row.prompt), (row.answer or row.prompt)[: min(PROBE_TOKENS, room)]
    with evaluating(engine):
        logprobs = engine(lambda student: model_logprobs(student.model, prompt, answer))
    engine.empty_partition_cache()  # As after `DriftMeter`'s passes: the weights are gathered next.
    return LogprobCheck(prompt, answer, logprobs, config.dtype)


@contextmanager
def evaluating(engine: Any) -> Iterator[None]:
    """Runs the block with the DeepSpeed engine in eval mode: no dropout, no gradients."""
    engine.eval()
    with torch.no_grad():
        yield
    engine.train()


class DriftMeter:
    """Measures the student's drift from the original model during training. All ranks get the same result.

    Construct it before any training or restore. It saves the original's hidden states [n, D] at the answer tokens and a
    float32 copy of its head [V, D]. Both stay in host memory, leaving the GPU to training or to vLLM engines.

    Args:
        engine: the DeepSpeed engine around a `Student` with the original weights.
        pairs: prompt ids and response ids of the original model's answers, at least one.
    """

    def __init__(self, engine: Any, plan: TrainingPlan, pairs: Sequence[Pair]) -> None:
        self._engine, self._learner, self._pairs = engine, plan.learner, pairs
        self._hidden_nD = self._hidden(pairs).to("cpu")
        with self._head() as head:
            # In float32 `in_float32` is the parameter itself, which training changes.
            self._base = _on(head, "cpu", copy=True)

    def measure(self) -> Drift:
        tuned_nD, lengths = self._hidden(self._pairs), [len(response) for _, response in self._pairs]
        base, base_nD = _on(self._base, tuned_nD.device), self._hidden_nD.to(tuned_nD.device)
        with self._head() as head:
            return drift_between(base, base_nD, head, tuned_nD, lengths)

    def answer_loss(self, pairs: Sequence[Pair]) -> float:
        """Returns the student's cross-entropy on the answers of `pairs`, in nats per token."""
        hidden_nD = self._hidden(pairs)
        with self._head() as head:
            return mean_answer_loss(head, hidden_nD, pairs)

    def _hidden(self, pairs: Sequence[Pair]) -> torch.Tensor:
        tokens = self._learner.planned_tokens
        with evaluating(self._engine):
            hidden = self._engine(lambda student: response_hidden(student.model, pairs, tokens=tokens)).float()
        # ZeRO-3 has prefetched parameters for a backward pass. None can be gathered until they are released.
        self._engine.empty_partition_cache()
        return hidden

    @contextmanager
    def _head(self) -> Iterator[Head]:
        """Yields the student's output layer (LM head) in float32, gathered from all ranks under ZeRO-3."""
        head = Head.of(self._engine.module.model)
        parts = [part for part in (head.weight, head.bias) if part is not None]
        with gathered(parts, self._learner.zero_stage):
            yield Head.of(self._engine.module.model).in_float32()


def _on(head: Head, device: torch.device | str, *, copy: bool = False) -> Head:
    bias = None if head.bias is None else head.bias.to(device, copy=copy)
    return replace(head, weight=head.weight.to(device, copy=copy), bias=bias)
