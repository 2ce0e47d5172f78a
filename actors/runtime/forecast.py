"""Tells the user how long a run will take: roughly at its start, and again once its first steps are timed."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean

from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config
from raft_ray.config.scope import Scope
from raft_ray.models import load_chat
from raft_ray.planning.duration import Duration, Workload, estimate_duration, operations_per_second, own_tokens
from raft_ray.runs.time_left import LONG_SECONDS, rough_time, shortening_keys
from raft_ray.synthesis.catalogue import planned_streams

SAMPLE_ROWS = 64


def _durations(trainings: Sequence[Config], prepared: Prepared, rate: float) -> list[Duration]:
    """Estimates each training. The last also bears stage 1 and the evaluation of the base model.

    The list is empty if the memory check has not counted the model's parameters.
    """
    config = trainings[-1]
    if (count := prepared.counts.get(config)) is None:
        return []
    chat = load_chat(prepared.folder, config.model)
    sample = prepared.train.sample(SAMPLE_ROWS)
    workload = Workload(
        parameters=count.original,
        chats=len(prepared.train.chat_starts(config.data)) or len(prepared.train),
        rows=len(prepared.train),
        test_rows=len(prepared.test or sample),
        prompt_tokens=own_tokens([chat.prompt(row.messages) for row in sample]),
        answer_tokens=fmean(len(chat.turn(row.messages, row.answer)) for row in sample),
        contexts=prepared.train.contexts,
        context_tokens=fmean([len(chat.content(row.teacher_context)) for row in sample if row.teacher_context] or [0]),
    )

    def estimate(training: Config, scope: Scope, models: int) -> Duration:
        return estimate_duration(
            training, scope, replace(workload, streams=planned_streams(training)[1:]), rate, models
        )

    earlier = [estimate(each, prepared.scope & ~Scope.REFINE, models=1) for each in trainings[:-1]]
    return [*earlier, estimate(config, prepared.scope, models=2)]


def first_forecast(trainings: Sequence[Config], prepared: Prepared) -> list[str]:
    """Returns the lines that say how long a run of these trainings takes, before any of them has begun."""
    rate = operations_per_second(trainings[-1], prepared.folder)
    if not (durations := _durations(trainings, prepared, rate)):
        return []
    seconds = sum(each.total for each in durations)
    lines = [f"A whole run of this size takes roughly {rough_time(seconds)}; the first steps will correct this figure"]
    if seconds > LONG_SECONDS:
        lines.append(shortening_keys(prepared.scope.of(trainings[-1]), durations[-1].steps))
    return lines


@dataclass(frozen=True)
class Forecast:
    """Corrects the estimated duration of one training by the measured time of its steps."""

    config: Config
    estimate: Duration | None

    @classmethod
    def of(cls, config: Config, prepared: Prepared) -> Forecast:
        # Only the ratio of the evaluation to a step is used, for which the model need not be timed.
        durations = _durations([config], prepared, operations_per_second(config))
        return cls(prepared.scope.of(config), next(iter(durations), None))

    def corrected(self, step: int, steps: int, seconds_left: float) -> list[str]:
        """Returns the lines that say how long the rest takes, given the `seconds_left` of the steps from `step` on."""
        line = f"The remaining {steps - step:,} steps take about {rough_time(seconds_left)}"
        evaluation = 0.0
        if self.estimate and self.estimate.evaluation:
            evaluation = self.estimate.evaluation * seconds_left / ((steps - step) * self.estimate.step)
            line += f", and the evaluation up to {rough_time(evaluation)}"
        return [line, shortening_keys(self.config, steps)] if seconds_left + evaluation > LONG_SECONDS else [line]
