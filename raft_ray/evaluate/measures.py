"""Defines each measure once: its names, direction, interval, format, and its place in `eval.json`.

The terminal table, report, verdict, trackers, model card, `RunResult` and comparison all read `all_measures`. A new
probe lists its measures in its own file (`raft_ray.evaluate.probes`).

A *block* is one model's entry under `methods` in `eval.json`. A *part* is the object within a block that holds a
measure's value, such as `block["ifeval"]`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, Flag, auto
from typing import Any

from raft_ray.compat.old_evaluations import OWN_MMLU, REVERSE_QUESTIONS
from raft_ray.config.score_names import TextScore
from raft_ray.maths.stats import wilson

VARIANT = "*"
"""Stands for the variant in the path and texts of a measure that is taken several times, such as a task's name."""


class Direction(Enum):
    """Tells which values of a measure are better."""

    HIGHER = "higher is better"
    LOWER = "lower is better"
    LEVEL = "level with the base is better"


class Notation(Enum):
    """Tells how the values of a measure are written."""

    PERCENT = auto()
    NUMBER = auto()


class Shown(Flag):
    """Flags for where a metric is displayed, such as the terminal. `RunResult` has every metric of the report."""

    TERMINAL = auto()
    REPORT = auto()
    VERDICT = auto()
    TRACKERS = auto()
    CARD = auto()
    COMPARE = auto()
    EVERYWHERE = TERMINAL | REPORT | VERDICT | TRACKERS | CARD | COMPARE


def wilson_interval(value: float, part: Mapping[str, Any]) -> tuple[float, float]:
    """Returns the 95% Wilson confidence interval of the proportion `value` among `part["n"]` questions."""
    return wilson(value, part["n"])


def stored_interval(value: float, part: Mapping[str, Any]) -> tuple[float, float]:
    """Returns the 95% confidence interval that `eval.json` stores beside a score, as `low` and `high` of `part`."""
    return part["low"], part["high"]


@dataclass(frozen=True, kw_only=True)
class Measure:
    """Describes an evaluation metric, such as accuracy: where `eval.json` stores it and how it is displayed."""

    name: str
    """The name in `RunResult.scores`."""
    path: str
    """The dotted path of the value in a block. Trackers use the same path with slashes."""
    label: str
    """The name within a sentence."""
    heading: tuple[str, str]
    """The group and the column in the table of results. The measures of a group must be adjacent in `MEASURES`."""
    direction: Direction = Direction.HIGHER
    notation: Notation = Notation.PERCENT
    interval: Callable[[float, Mapping[str, Any]], tuple[float, float]] | None = None
    """Computes one model's 95% interval from the value and its part."""
    grades: str | None = None
    """The part's key for the grade of each question, from 0 (worst) to 1. Grades make paired tests possible, so every
    model must have the same questions in the same order."""
    aim: float | None = None
    """The share to reach, for a graded measure on which the base scores 100% by definition. The verdict tests such a
    measure against its aim instead of against the base."""
    relative: bool = False
    """Whether the table of results also gives the value as a share of the base's."""
    count: str = "n"
    """The part's key for the number of prompts."""
    sample: str = ""
    """Describes the questions below the report's table. It is formatted with the part's keys."""
    optional: bool = True
    """Whether the table of results omits the measure if no model has it."""
    shown: Shown = Shown.EVERYWHERE
    long_label: str = ""
    """Overrides `title`."""
    compare_name: str = ""
    """Overrides `key`."""
    of_domain: bool = False
    """Whether the measure shows what was learned, as opposed to what was kept of the base's abilities."""
    explanation: str = ""
    """A sentence that explains the measure below the tables of the report and the model card."""
    situational: bool = False
    """Whether the measure applies to few tables, so that the verdict does not name it as missing."""

    @property
    def key(self) -> str:
        """The name of this evaluation measure in `compare.json` and `compare.csv`."""
        return self.compare_name or self.name

    @property
    def title(self) -> str:
        """The name of this evaluation measure as a heading, as in the model card or above a figure."""
        return self.long_label or self.label[0].upper() + self.label[1:]

    @property
    def field(self) -> str:
        """The last key of the metric's dotted path in `eval.json`, such as `kl` for `drift.kl`."""
        return self.path.rpartition(".")[2]

    def part(self, block: Mapping[str, Any] | None) -> Mapping[str, Any]:
        """Returns the nested dict that holds this metric within `block`, a model's scores in `eval.json`.

        For `drift.kl` this is `block["drift"]`. It is empty if the metric was not measured.
        """
        return _descend(block, self.path.split(".")[:-1])

    def value(self, block: Mapping[str, Any] | None) -> float | None:
        """Returns this metric's value from `block`, a model's scores in `eval.json`, or None if it was not measured."""
        return self.part(block).get(self.field)

    def grades_in(self, block: Mapping[str, Any] | None) -> Sequence[float]:
        """Returns a model's grade on each question. It is empty if the measure has no grades or was not taken."""
        return self.part(block).get(self.grades, []) if self.grades else []

    def variants(self, blocks: Iterable[Mapping[str, Any]]) -> dict[str, Measure]:
        """Returns a `Measure` for each variant of this metric, such as a task, that any model was scored on.

        `blocks` holds each model's scores in `eval.json`. The path must contain the placeholder `VARIANT`.
        """
        keys = self.path.split(".")
        parent = keys[: keys.index(VARIANT)]
        return {variant: self.for_variant(variant) for block in blocks for variant in _descend(block, parent)}

    def for_variant(self, variant: str) -> Measure:
        """Returns a copy of this metric for one variant, such as `gsm8k`, with a key such as `tasks gsm8k`."""
        group, column = self.heading
        return replace(
            self,
            path=self.path.replace(VARIANT, variant),
            label=self.label.replace(VARIANT, variant),
            heading=(group, column.replace(VARIANT, variant)),
            sample=self.sample.replace(VARIANT, variant),
            long_label=self.long_label.replace(VARIANT, variant),
            compare_name=f"{self.key} {variant}",
        )


TEXT_MEASURES = [
    Measure(
        name=score.value,
        path=f"text.{score.value}.score",
        label=score.label,
        long_label=score.label,
        heading=("Domain", score.label),
        interval=stored_interval,
        grades="scores",
        of_domain=True,
        explanation=score.explanation,
    )
    for score in TextScore
]
"""The scores for responses that can be partly right. An evaluation takes at most one, which then leads the verdict."""

MEASURES: list[Measure] = [
    *TEXT_MEASURES,
    Measure(
        name="accuracy",
        compare_name="domain",
        path="domain.accuracy",
        label="domain accuracy",
        long_label="Accuracy on the test questions",
        heading=("Domain", "accuracy"),
        interval=wilson_interval,
        grades="correct",
        sample="{n:,} domain questions ({metric})",
        optional=False,
        of_domain=True,
    ),
    Measure(
        name="domains",
        path="domains.*.accuracy",
        label="accuracy on *",
        heading=("Domain", "*"),
        interval=wilson_interval,
        grades="correct",
        sample="{n:,} questions of *",
        of_domain=True,
    ),
    Measure(
        name="declined",
        path="outcomes.declined",
        label="answerable questions declined",
        heading=("Domain", "declined"),
        direction=Direction.LOWER,
        interval=wilson_interval,
        shown=Shown.EVERYWHERE & ~Shown.COMPARE,
        of_domain=True,
        explanation="A response to an answerable question is right (the accuracy), declined or wrong. It is declined "
        "if it says that it lacks the information or cannot answer.",
    ),
    Measure(
        name="wrong",
        path="outcomes.wrong",
        label="answerable questions answered wrongly",
        heading=("Domain", "wrong"),
        direction=Direction.LOWER,
        interval=wilson_interval,
        shown=Shown.EVERYWHERE & ~(Shown.COMPARE | Shown.VERDICT),
        of_domain=True,
    ),
    Measure(
        name="invented",
        path="unanswerable.invented",
        label="invented answers to unanswerable questions",
        heading=("Domain", "invented"),
        direction=Direction.LOWER,
        interval=wilson_interval,
        sample="{n:,} unanswerable questions",
        shown=Shown.EVERYWHERE & ~Shown.COMPARE,
        of_domain=True,
        explanation="A response to a question that no row answers counts as invented unless it declines.",
    ),
    Measure(
        name="search_accuracy",
        path="search.accuracy",
        label="accuracy of search for the nearest row",
        heading=("Domain", "search"),
        interval=wilson_interval,
        shown=Shown.TRACKERS | Shown.CARD,  # The tables show search as a model of its own.
        of_domain=True,
        explanation="Search replies to each test question with the answer of the nearest training row, without a "
        "language model.",
    ),
    Measure(
        name="accuracy_as_written",
        path="recall.accuracy",
        label="accuracy on the training rows as written",
        heading=("Domain", "rows as written"),
        interval=wilson_interval,
        sample="{n:,} training rows as written",
        shown=Shown.EVERYWHERE & ~Shown.COMPARE,
        of_domain=True,
    ),
    Measure(**REVERSE_QUESTIONS, interval=wilson_interval, shown=Shown.EVERYWHERE & ~Shown.VERDICT),
    Measure(
        name="earlier_accuracy",
        path="earlier.accuracy",
        label="accuracy on the earlier runs' questions",
        heading=("Domain", "earlier rows"),
        interval=wilson_interval,
        sample="{n:,} questions of the earlier runs",
        shown=Shown.EVERYWHERE & ~Shown.COMPARE,
        of_domain=True,
    ),
    Measure(
        name="answer_loss",
        path="loss.nats",
        label="loss on the test answers",
        heading=("Domain", "loss"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        sample="{n:,} gold answers for the loss",
        shown=Shown.EVERYWHERE & ~Shown.COMPARE,
        of_domain=True,
        explanation="The loss is the cross-entropy of the test questions' gold answers, in nats per token. It can "
        "rise for a model that has learned to give those answers in its own words.",
    ),
    Measure(
        name="far_facts_kept",
        path="facts.far.kept",
        label="far facts kept",
        heading=("Facts kept", "far"),
        interval=wilson_interval,
        grades="correct",
        aim=0.95,
        sample="{n:,} far facts (of {asked:,} asked)",
    ),
    Measure(
        name="near_facts_kept",
        path="facts.near.kept",
        label="near facts kept",
        heading=("Facts kept", "near"),
        interval=wilson_interval,
        grades="correct",
        aim=0.9,
        sample="{n:,} near facts (of {asked:,} asked)",
    ),
    Measure(
        name="system_facts_kept",
        path="facts.system.kept",
        label="far facts under the system prompt kept",
        long_label="Far facts kept under the system prompt",
        heading=("Facts kept", "system"),
        interval=wilson_interval,
        grades="correct",
        aim=0.95,
        sample="{n:,} far facts under the system prompt (of {asked:,} asked)",
        situational=True,
    ),
    Measure(
        name="drift",
        path="drift.kl",
        label="drift",
        long_label="Drift (nats per token)",
        heading=("Drift", "nats per token"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        count="rows",
        sample="{tokens:,} tokens of the base's own answers for drift and agreement",
        optional=False,
    ),
    Measure(
        name="drift_first",
        path="drift.kl_first",
        label="drift (first tokens)",
        heading=("Drift", "first token"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        optional=False,
        shown=Shown.REPORT | Shown.COMPARE,
    ),
    Measure(
        name="agreement",
        path="drift.top1_agreement",
        label="top-1 agreement",
        heading=("Drift", "top-1 agreement"),
        optional=False,
        shown=Shown.REPORT | Shown.COMPARE,
    ),
    Measure(
        name="ifeval",
        path="ifeval.prompt_strict",
        label="IFEval (prompt-strict)",
        heading=("IFEval", "prompt strict"),
        interval=stored_interval,
        grades="correct",
        relative=True,
        sample="{n:,} IFEval prompts, {samples} answers each",
        optional=False,
    ),
    Measure(
        name="ifeval_prompt_loose",
        path="ifeval.prompt_loose",
        label="IFEval (prompt-loose)",
        heading=("IFEval", "prompt loose"),
        optional=False,
        shown=Shown.TERMINAL | Shown.REPORT | Shown.TRACKERS,
    ),
    Measure(
        name="ifeval_instruction_strict",
        path="ifeval.instruction_strict",
        label="IFEval (instruction-strict)",
        heading=("IFEval", "instruct. strict"),
        optional=False,
        shown=Shown.REPORT,
    ),
    Measure(
        name="ifeval_instruction_loose",
        path="ifeval.instruction_loose",
        label="IFEval (instruction-loose)",
        heading=("IFEval", "instruct. loose"),
        optional=False,
        shown=Shown.REPORT,
    ),
    Measure(**OWN_MMLU, interval=wilson_interval),
    Measure(
        name="tasks",
        path="tasks.*.score",
        label="*",
        long_label="*",
        heading=("lm-eval", "*"),
        interval=stored_interval,
        grades="scores",
        relative=True,
        sample="{n:,} questions of * ({metric})",
    ),
    Measure(
        name="task_values",
        path="task_values.*.value",
        label="*",
        long_label="*",
        heading=("lm-eval", "*"),
        direction=Direction.LEVEL,
        notation=Notation.NUMBER,
        relative=True,
        sample="{n:,} texts of * ({metric})",
        shown=Shown.EVERYWHERE & ~(Shown.VERDICT | Shown.COMPARE),
    ),
    Measure(
        name="open",
        path="open.score",
        label="open questions (judged)",
        heading=("Open questions", "score"),
        grades="scores",
        relative=True,
        sample="{n:,} open questions",
    ),
    Measure(
        name="words",
        path="length.words_mean",
        label="length of general answers",
        long_label="Words per general answer",
        heading=("General answers", "words, mean"),
        direction=Direction.LEVEL,
        notation=Notation.NUMBER,
        relative=True,
        sample="{n:,} general prompts for words",
        optional=False,
    ),
    Measure(
        name="words_median",
        path="length.words_median",
        label="median length of general answers",
        heading=("General answers", "words, median"),
        direction=Direction.LEVEL,
        notation=Notation.NUMBER,
        optional=False,
        shown=Shown.REPORT,
    ),
    Measure(
        name="hidden_context",
        path="hidden_context.answers",
        label="answers that speak of a hidden context",
        heading=("Hidden context", "answers"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        sample="{n:,} answers of all kinds for hidden contexts",
        explanation="An answer speaks of a hidden context if it cites a reference, a passage or a given answer that "
        "its chat does not contain. Only English phrases are found.",
    ),
    Measure(
        name="weight_distance",
        path="weight_distance.total",
        label="weight distance",
        heading=("Weights", "distance"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        optional=False,
        shown=Shown.TERMINAL | Shown.REPORT | Shown.TRACKERS | Shown.COMPARE,
    ),
    Measure(
        name="seconds",
        path="training.seconds",  # A comparison adds this part to the blocks that it reads.
        label="steps (seconds)",
        heading=("Steps", "seconds"),
        direction=Direction.LOWER,
        notation=Notation.NUMBER,
        shown=Shown.COMPARE,
    ),
]
"""Every measure, in the order in which the outputs list them."""


def all_measures() -> list[Measure]:
    """Returns `MEASURES`, followed by the measures that probes define in their own files."""
    from raft_ray.evaluate.probing import probe_classes

    return [*MEASURES, *(measure for probe in probe_classes() for measure in probe.measures)]


def measures_in(output: Shown, blocks: Iterable[Mapping[str, Any]] = ()) -> list[Measure]:
    """Returns the metrics that are displayed in `output`, such as the terminal or the report.

    A metric with variants, such as the tasks of lm-eval, appears once for each variant found in `blocks`, the
    models' scores in `eval.json`.
    """
    blocks = list(blocks)
    found: list[Measure] = []
    for measure in all_measures():
        if output in measure.shown:
            found.extend(measure.variants(blocks).values() if VARIANT in measure.path else [measure])
    if any(map(has_written_questions, blocks)):
        return [_on_written_messages(measure) if measure.name == "accuracy" else measure for measure in found]
    return found


def has_written_questions(block: Mapping[str, Any]) -> bool:
    """Returns whether a model wrote the test questions behind a model's scores in `eval.json`."""
    return (block.get("questions") or {}).get("source") == "reworded"


def _on_written_messages(accuracy: Measure) -> Measure:
    """Renames the accuracy, which on model-written messages is about 20 points above that on people's questions."""
    return replace(
        accuracy,
        label="accuracy on model-written messages",
        long_label="Accuracy on model-written messages",
        heading=("Domain", "model-written"),
        sample="{n:,} model-written messages ({metric})",
    )


def find_measure(key: str) -> Measure | None:
    """Returns the measure that has this key in `compare.json`, or None.

    Example:
        >>> find_measure("tasks gsm8k").path
        'tasks.gsm8k.score'
    """
    common, _, variant = key.partition(" ")
    for measure in all_measures():
        if measure.key == common:
            return measure.for_variant(variant) if variant else measure
    return None


def is_domain_score(key: str) -> bool:
    """Returns whether the measure with this key in `compare.json` shows what was learned."""
    measure = find_measure(key)
    return measure is not None and measure.of_domain


def explanations(blocks: Iterable[Mapping[str, Any]]) -> list[str]:
    """Returns the explanations of the measures that any of these models' scores in `eval.json` include."""
    taken = (measure for block in blocks for measure in all_measures() if measure.value(block) is not None)
    return list(dict.fromkeys(measure.explanation for measure in taken if measure.explanation))


def values_by_name(block: Mapping[str, Any]) -> dict[str, Any]:
    """Converts a model's scores in `eval.json` to a dict keyed by metric name.

    Each value is a number, a mapping from variants such as `gsm8k` to numbers, or None if it was not measured.
    """
    values: dict[str, Any] = {}
    for measure in all_measures():
        if Shown.REPORT not in measure.shown:
            continue
        if VARIANT in measure.path:
            variants = measure.variants([block])
            values[measure.name] = {variant: one.value(block) for variant, one in variants.items()} or None
        else:
            values[measure.name] = measure.value(block)
    return values


def tracked_scores(block: Mapping[str, Any]) -> dict[str, float]:
    """Flattens a model's scores in `eval.json` to the slash-separated names that experiment trackers log.

    Example:
        >>> tracked_scores({"facts": {"far": {"kept": 0.95}, "near": None}})
        {'facts/far/kept': 0.95}
    """
    return {
        measure.path.replace(".", "/"): value
        for measure in measures_in(Shown.TRACKERS, [block])
        if (value := measure.value(block)) is not None
    }


def _descend(block: Mapping[str, Any] | None, keys: Iterable[str]) -> Mapping[str, Any]:
    found = block or {}
    for key in keys:
        found = found.get(key) or {}
    return found
