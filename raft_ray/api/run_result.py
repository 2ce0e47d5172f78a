"""The result of a run: its paths and scores, read from the run folder."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raft_ray.report.verdict import Verdict


@dataclass(frozen=True)
class ModelScores:
    """The main measures of one model. A measure that was not taken is None."""

    accuracy: float | None
    """The share of the test questions that it answers correctly."""
    ifeval: float | None
    """The share of IFEval's prompts that it follows strictly."""
    drift: float | None
    """Its KL divergence from the base model on general prompts, in nats per token."""
    words: float | None
    """The mean length of its general answers."""
    failed: str | None = None
    """The reason, if the model could not be trained or evaluated."""
    far_facts_kept: float | None = None
    """The model's accuracy on the general-knowledge questions that the base model knows firmly."""
    near_facts_kept: float | None = None
    """The model's agreement with the base's confident answers on unseen questions similar to the training rows."""
    mmlu: dict[str, float] | None = field(default=None, hash=False)
    """Its MMLU accuracy by the number of examples, which only an evaluation by a release up to 0.4 has."""
    measures: dict[str, Any] = field(default_factory=dict, repr=False, compare=False)
    """Every measure of the report by name, including the measures that have no field here."""
    text_score: float | None = None
    """The mean score from 0 to 1 on the test questions, for a task whose responses can be partly right."""
    text_metric: str | None = None
    """The measure behind `text_score`: `chrf`, `rouge_l`, `token_f1`, `set_f1` or `entailed`."""
    answer_loss: float | None = None
    """The cross-entropy of the test questions' gold answers, in nats per token."""
    accuracy_as_written: float | None = None
    """The accuracy on training rows as they are written, if the test questions are new wordings of these rows."""
    question_source: str | None = None
    """The origin of the test questions: `test` (`data.test`), `held_out` rows, or `reworded` or `trained` rows."""
    unlearned: tuple[str, ...] = field(default=(), repr=False)
    """The questions of the training rows that it was asked as they are written, and answered wrongly."""
    earlier_accuracy: float | None = None
    """The accuracy on the test questions of the runs that this one continues (`from_run`)."""
    use: float | None = None
    """The accuracy on reverse questions, which only an evaluation by release 0.3.0 has."""
    system_facts_kept: float | None = None
    """As `far_facts_kept`, under the system prompt of the training rows."""
    declined: float | None = None
    """The share of the answerable test questions that it declines. `accuracy`, `declined` and `wrong` add up to 1."""
    wrong: float | None = None
    """The share of the answerable test questions that it answers wrongly."""
    invented: float | None = None
    """The share of the unanswerable test questions to which it invents an answer. It admits the others."""
    tasks: dict[str, float] | None = field(default=None, hash=False)
    """Its score on each task of `eval.tasks`, such as `{"gsm8k": 0.3}`."""
    domains: dict[str, float] | None = field(default=None, hash=False)
    """Its accuracy on each of `data.domains`, or on each source of a list in `data.test`."""
    search_accuracy: float | None = None
    """The share of the answerable test questions for which the nearest training row's answer is right."""
    hidden_context: int | None = None
    """The number of its answers that cite a reference, a passage or a given answer which their chat lacks."""


@dataclass(frozen=True)
class RunResult:
    """A view of a run folder, also of an earlier run. A path is None if the run has not written it."""

    run_dir: Path

    @property
    def model(self) -> Path | None:
        """The trained model, which transformers and vLLM load."""
        return self._first("model")

    @property
    def adapter(self) -> Path | None:
        """The trained LoRA adapter."""
        return self._first("adapter")

    @property
    def refined(self) -> Path | None:
        """The folder of the training rows with their rewritten answers, which can be passed to `train`."""
        return self._first("refined")

    @property
    def report(self) -> Path | None:
        """The path of the HTML report."""
        return self._first("compare.html", "report.html", "refine_report.html")

    @property
    def evaluation(self) -> dict[str, Any]:
        """The content of `eval.json`, or an empty mapping."""
        from raft_ray.report.inputs import read_evaluation

        path = self._first("eval.json")
        return read_evaluation(path) if path else {}

    @property
    def scores(self) -> dict[str, ModelScores]:
        """The scores by model, such as `base` and `raft`, or `raft/seed0` in a comparison."""
        return {name: _model_scores(block) for name, block in self.evaluation.get("methods", {}).items()}

    @property
    def verdict(self) -> Verdict | None:
        """The report's verdict, whose `tone` is `bad` for a failed run. It is None for a comparison."""
        from raft_ray.report.inputs import read_run
        from raft_ray.report.verdict import run_verdict

        is_judged = self._first("eval.json") and not self._first("compare.json")
        return run_verdict(read_run(Path(self.run_dir))) if is_judged else None

    def _first(self, *names: str) -> Path | None:
        return next((path for name in names if (path := Path(self.run_dir, name)).exists()), None)


def _model_scores(block: dict[str, Any]) -> ModelScores:
    from raft_ray.evaluate.measures import values_by_name
    from raft_ray.report.inputs import at
    from raft_ray.report.learned import wrong_as_written

    values = values_by_name(block) | {"search_accuracy": at(block, "search.accuracy")}
    named = {one.name: values[one.name] for one in fields(ModelScores) if one.name in values}
    for metric, part in (block.get("text") or {}).items():
        named |= {"text_metric": metric, "text_score": part["score"]}
    return ModelScores(
        **named,
        failed=block.get("failed"),
        measures=values,
        question_source=at(block, "questions.source"),
        unlearned=tuple(miss["prompt"] for miss in wrong_as_written(block)),
    )
