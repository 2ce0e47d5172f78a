"""Evaluations while a method trains, as the pipeline makes them.

```
 publish(v) ─> evaluation of version v ─parts─> rollout actors, before any rollout of step v ─> answers ──┐
 learner:      DriftMeter on the original's own answers ── evaluated(v, drift) waits for the answers ─────┴─> line
               <── Decision: keep these weights, end here ─────────────────────────────────────────────────────┘
```

Who waits for whom: no rollout is dispatched while parts are open, and the learners publish nothing before the decision.
So all answers are of version v, and rollouts are what they would be without. A part whose actor dies is asked again.
The probes decide what is asked, and are opaque here.

Version 0, the original model, comes first: its answers to general prompts, on which drift is measured, lie in
`evaluations_base.json`. Evaluations before version v are on record when the checkpoint of step v is written; its own is
made up for where an interrupt came first.
"""

from __future__ import annotations

import json
import math
import shutil
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actors.distill.model_export import adapter_folder_of, move_model
from raft_ray.config import EvalConfig, Keep, TrainingPlan
from raft_ray.distill.selection import (
    best,
    best_trained,
    evaluation_line,
    format_merit,
    kept_steps,
    merit,
    reason,
    stops,
)
from raft_ray.errors import RaftError, ResumeError
from raft_ray.runs.records import EVALUATIONS, RunRecords, read_evaluations
from raft_ray.runs.trained import Trained, read_trained
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.hashing import joint_hash
from raft_ray.storage.json_files import read_json

if TYPE_CHECKING:
    from raft_ray.evaluate.probing import ProbeBatch
    from raft_ray.evaluate.validation import ValidationSet
    from raft_ray.models.head import Pair
    from raft_ray.models.output_measures import Drift

BASE = "evaluations_base.json"
BEST = "best"
"""Folder of the best models so far, `step-N` each, until the training ends."""


@dataclass(frozen=True)
class ValidationBatch:
    """A batch of the probes' work that one rollout actor does with the weights of a given training step."""

    step: int
    """The weight version to evaluate, in optimizer steps."""
    work: ProbeBatch


@dataclass(frozen=True)
class Decision:
    """Whether to keep the weights and whether to stop training after an evaluation; the same on all ranks."""

    keeps: str | None
    """The folder for these weights, where they are the best so far."""
    stops: bool
    weights_of: int | None
    """The step whose weights would now become the final model; None for the last step's, without early stopping."""
    why: str | None


class ValidationRound:
    """Hands out the batches with which one step's weights are evaluated during training.

    Args:
        least_limit: the token limit of the domain's answers that earlier versions have needed.
    """

    def __init__(self, version: int, asked: ValidationSet, least_limit: int = 0) -> None:
        self.version, self.asked, self.begun = version, asked, time.perf_counter()
        self.run = asked.begin(least_limit)

    def take(self) -> ValidationBatch | None:
        return ValidationBatch(self.version, work) if (work := self.run.take()) else None

    @property
    def complete(self) -> bool:
        return self.run.scores is not None


class Validation:
    """Schedules and records evaluations during training, and decides on early stopping and the best model.

    Args:
        steps: the run's total number of steps.
    """

    def __init__(self, plan: TrainingPlan, run_dir: Path, records: RunRecords, steps: int) -> None:
        self._plan, self._asked, self._steps = plan, plan.validation, steps
        self._run_dir, self._records = run_dir, records
        self.questions: ValidationSet | None = None
        """The validation set used in every evaluation."""
        self.lines: dict[int, dict[str, Any]] = {}
        self.going: ValidationRound | None = None
        self._kept: set[int] = set()
        """Steps whose models were already saved at the last start. Rewriting one would risk losing it."""

    def begin(self) -> None:
        """Prepares for a start of the learners: reloads the run's validation results and drops an unfinished one."""
        self.going = None
        self.lines = {line["step"]: line for line in read_evaluations(self._run_dir)}
        self._kept = {step for step in self.lines if Path(_folder(self._run_dir, step)).exists()}

    def evaluation_of(self, version: int) -> ValidationRound | None:
        """Starts and returns the evaluation of `version`, or returns None if it is not due or already recorded."""
        self.going = None
        if self.questions is not None and self._plan.evaluates(version, self._steps) and version not in self.lines:
            earlier = (line.get("token_limit", 0) for step, line in self.lines.items() if step < version)
            self.going = ValidationRound(version, self.questions, max(earlier, default=0))
        return self.going

    def unanswered(self, version: int) -> float:
        """Returns a number that falls with each batch of the evaluation of `version`, from infinity to 0 at its end."""
        if version in self.lines or (self.going and self.going.complete):
            return 0
        return 1 / (1 + self.going.run.calls) if self.going else math.inf

    def base_pairs(self) -> list[Pair] | None:
        """Returns the original model's (prompt ids, response ids) on general prompts, or None before it has
        answered."""
        file = self._run_dir / BASE
        if (going := self.going) is None or going.version != 0 or not going.complete:
            return [(prompt, response) for prompt, response in read_json(file)["answers"]] if file.exists() else None
        if not (pairs := going.asked.general_pairs(going.run)):
            raise RaftError("eval.general: the original model answers none of its prompts; name others")
        write_whole(file, json.dumps({"questions": _questions_hash(going.asked), "answers": pairs}))
        return pairs

    def record(self, drift: Drift, loss: float | None = None) -> None:
        """Scores the completed evaluation and appends it to the run's records."""
        assert self.going is not None
        going, self.going = self.going, None
        seconds, found = time.perf_counter() - going.begun, going.asked.figures(going.run)
        if loss is not None:
            found["loss"] = loss
        line = evaluation_line(going.version, found, drift, self.lines.get(0), seconds=seconds)
        self._records.add_evaluation(line)
        self.lines[going.version] = line

    def decision(self, version: int) -> Decision:
        """Decides from the evaluations up to `version` whether to keep its weights and whether to stop training."""
        lines = [line for step, line in self.lines.items() if step <= version]
        chosen, trained = best(lines, self._asked.max_drift), best_trained(lines, self._asked.max_drift)
        ends = version < self._steps and stops(lines, self._asked)
        if self._asked.keep is Keep.best and chosen is not None:
            keeps = _folder(self._run_dir, version) if chosen["step"] == version and version not in self._kept else None
            said, before = reason(chosen, self._asked.max_drift), self.lines[0]
            if chosen is before:
                said = f"the original model, whose validation score is {format_merit(before)}"
                said += f"; the best trained weights reach only {format_merit(trained)}" if trained else ""
            elif merit(chosen) <= merit(before):
                said += f"; no better than the original model's {format_merit(before)}"
            return Decision(keeps, ends, chosen["step"], said)
        why, most = [], self._asked.max_drift
        if ends and trained is not None:
            since = f"no better evaluation since step {trained['step']} (eval.patience={self._asked.patience})"
            why.append(f"training stopped: {since}")
        if (ends or version == self._steps) and most and self.lines[version]["drift"] > most:
            why.append(f"these weights are beyond eval.max_drift={most:g}, which eval.keep=best would heed")
        return Decision(None, ends, version if why else None, "; ".join(why) or None)

    def status(self) -> dict[str, Any]:
        """Returns the latest validation scores and the running validation's progress, each None if there is none.

        `raft-ray status` and the progress bar show them.
        """
        going = self.going
        return {
            "evaluation": self.lines[max(self.lines)] if self.lines else None,
            "evaluating": {"step": going.version, "done": going.run.done, "total": going.run.total} if going else None,
        }

    def prune(self, version: int, checkpoints: list[int]) -> None:
        """Deletes saved best models that no resume from `checkpoints` needs. Call it after saving the model of
        `version`.
        """
        # From the file: a pipeline actor that has started again meanwhile has no `lines`, and would delete them all.
        needed = kept_steps(read_evaluations(self._run_dir), self._asked, [*checkpoints, version])
        if version not in needed:  # Somebody has changed the file.
            return
        for folder in (self._run_dir / BEST).glob("step-*"):
            if folder.name.removesuffix("_adapter") not in {f"step-{step}" for step in needed}:
                shutil.rmtree(folder, ignore_errors=True)

    def adopt(self, trained: Trained) -> None:
        """Moves the saved model with the best validation result to the run's `model/` folder.

        `trained` names its step, and is saved with it. Raises `RaftError` if that model is gone.
        """
        target = self._run_dir / "model"
        assert trained.weights_of is not None
        where = best_model(self._run_dir, trained.weights_of)
        with writing(target):
            for folder in filter(Path.exists, (adapter_folder_of(where), where)):
                trained.write(folder)
            if where != target:
                move_model(where, target)
            shutil.rmtree(self._run_dir / BEST, ignore_errors=True)


def check_continues(config: EvalConfig, run_dir: Path, questions: ValidationSet, step: int) -> None:
    """Checks that evaluations can resume at `step`. At step 0, deletes the earlier evaluations instead.

    Raises:
        ResumeError: if the questions have changed, or saved results are missing.
    """
    base = run_dir / BASE
    if step == 0:
        for path in (base, run_dir / EVALUATIONS):
            path.unlink(missing_ok=True)
        shutil.rmtree(run_dir / BEST, ignore_errors=True)
        return
    lines = [line for line in read_evaluations(run_dir) if line["step"] <= step]
    if not base.exists() or 0 not in {line["step"] for line in lines}:
        raise ResumeError(
            f"{run_dir}: {EVALUATIONS} or {base.name} lacks what the original model answered; put them back, or start "
            "anew with another --run-dir"
        )
    if read_json(base).get("questions") != _questions_hash(questions):
        raise ResumeError(
            f"{base}: the questions asked while it trains are others than at step 0 (rows of eval.*, their limits, the "
            "model's template, or the context); resume with the old ones, or start anew with another --run-dir"
        )
    # The checkpoint's own weights can be exported again.
    if config.keep is Keep.best and (chosen := best(lines, config.max_drift)) and chosen["step"] < step:
        best_model(run_dir, chosen["step"])


def best_model(run_dir: Path, step: int) -> Path:
    """Returns the folder of the model that was saved as the best at `step`. Raises `RaftError` if it is gone."""
    folder = Path(_folder(run_dir, step))
    if folder.exists():
        return folder
    model = run_dir / "model"
    if (found := read_trained(model)) is not None and found.kept_step == step:
        return model
    raise RaftError(
        f"{folder}: the best model so far is not there; put it back, or go on with eval.keep=last and "
        "run.allow_changes=true"
    )


def _questions_hash(asked: ValidationSet) -> str:
    return joint_hash(asked.inputs)[:16]


def _folder(run_dir: Path, step: int) -> str:
    return str(run_dir / BEST / f"step-{step}")
