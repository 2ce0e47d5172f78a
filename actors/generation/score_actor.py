"""The actor that computes likelihoods outside training: stage 1's gap, and the evaluation's drift, loss and choices.

It has the teacher's resources, and holds one transformers model at a time. A plain forward pass is exact and, on the
CPU, three times as fast as vLLM's `prompt_logprobs`.
"""

import contextlib
from dataclasses import asdict, replace
from pathlib import Path
from statistics import fmean
from typing import Any

import torch

from actors.runtime.cluster import log_to_file, use_threads
from raft_ray import models
from raft_ray.config import Config
from raft_ray.errors import ModelError
from raft_ray.evaluate.answer_loss import answer_pairs
from raft_ray.evaluate.choice_questions import choice_scores, encode_domain
from raft_ray.evaluate.drift import DriftReference
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.subset import equal_parts, subset
from raft_ray.models.chat import Chat
from raft_ray.models.head import Pair
from raft_ray.models.likelihood import Chosen, choose, mean_log_likelihoods
from raft_ray.models.output_identity import output_identity
from raft_ray.models.probe import LogprobCheck, model_logprobs
from raft_ray.models.prompts import PromptEncoder
from raft_ray.refine.gap import gap_template, measure_rows

BATCH_SIZE = 128
"""Multiple-choice questions per call: few enough to show progress and to stay within `teacher.timeout`."""


class ScoreActor:
    """Computes how likely a model finds given texts.

    Stage 1 calls `gap` alone. The evaluation calls `start` once, and then `load` and the measures for each model.

    Args:
        folder: the first model, whose context length applies to all.
        name: the name of the actor's log in `run_dir`.
    """

    def __init__(self, folder: str, config: Config, run_dir: Path, name: str) -> None:
        log_to_file(run_dir, name)
        use_threads(config.teacher.threads)
        self.folder, self.config = folder, config
        self.model: Any = None
        self.reference: DriftReference | None = None

    def gap(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Returns the first model's mean log-likelihoods of refined rows' answers (`measure_rows`).

        It loads the model if necessary, so that Ray can repeat the call on a restarted actor.
        """
        model, teacher = self.config.model, self.config.teacher
        if self.model is None:
            self.encoder = PromptEncoder(
                models.load_chat(self.folder, model),
                models.model_context(self.folder, model),
                teacher_template=gap_template(teacher),
                on_long_reference=teacher.on_long_reference,
            )
            # In a prefix tree, the teacher's template would affect the rounding of the other answers.
            self._load_weights(self.folder, trees=False)
        return measure_rows(rows, self.encoder, self._mean_log_likelihoods)

    def start(self, asked: Questions) -> list[int]:
        """Takes the evaluation's questions, and returns the number of multiple-choice questions in each batch."""
        folder, model = self.folder, self.config.model
        self.asked = asked
        # model.context only bounds a vLLM engine's memory; choices use the model's own limit.
        self.limit = models.model_context(folder, model)
        with contextlib.suppress(ModelError):  # Not every model states one.
            self.limit = max(self.limit, models.model_context(folder, replace(model, context=None)))
        self._encode(models.load_chat(folder, model))
        return [len(questions) for _, questions in self.batches]

    def load(self, folder: str, probe: LogprobCheck | None = None) -> None:
        """Loads the model in `folder`. Raises `ModelError` if its log-probabilities differ from vLLM's in `probe`."""
        self._load_weights(folder, trees=self.config.learner.share_prompt is not False)
        self.identity = output_identity(self.model, folder)
        if probe and (by := probe.difference(model_logprobs(self.model, probe.prompt, probe.answer))):
            raise ModelError(
                f"{folder}: vLLM and transformers compute it differently, {by}, so its answers cannot be trusted; try "
                "other versions of the two, or train without an evaluation (`raft-ray train`)"
            )
        if not (chat := models.load_chat(folder, self.config.model)).writes_as(self.chat):
            self._encode(chat)
        self.chosen: dict[str, list[Chosen]] = {name: [] for name, _ in self.batches}

    def drift(self, pairs: list[Pair]) -> dict[str, float | int]:
        """Measures the KL divergence between the base model and the loaded model on the base model's own answers.

        `pairs` holds their prompt and response ids. The first call must be made with the base model loaded: it stores
        the hidden states that later models are compared with.
        """
        if self.reference is None:
            self.reference = DriftReference(
                self.model, pairs, tokens=self.config.teacher.planned_tokens, identity=self.identity
            )
            return asdict(self.reference.unchanged())
        return asdict(self.reference.compare(self.model))

    def answer_loss(self) -> dict[str, float | int] | None:
        """Returns the loaded model's mean cross-entropy on the gold answers of up to `BATCH_SIZE` test questions."""
        pairs = answer_pairs(subset(self.asked.domain, BATCH_SIZE, self.config.run.seed), self.chat, self.limit)
        return {"nats": -fmean(self._mean_log_likelihoods(pairs)), "n": len(pairs)} if pairs else None

    def choose(self, batch: int) -> None:
        """Records the loaded model's most likely choices for one batch of multiple-choice questions."""
        name, questions = self.batches[batch]
        self.chosen[name] += choose(self.model, questions, limit=self.limit, tokens=self.config.teacher.planned_tokens)

    def measure(self) -> dict[str, Any]:
        """Returns the loaded model's `choice_scores`, once it has chosen in every batch."""
        return choice_scores(self.asked, self.chosen, self.config.eval.domain_metric)

    def _load_weights(self, folder: str, *, trees: bool) -> None:
        self.model = None  # Two models need not fit at a time.
        gpus = self.config.teacher.num_gpus if torch.cuda.is_available() else 0
        self.model = models.load_frozen(folder, self.config.model, gpus, trees=trees)

    def _encode(self, chat: Chat) -> None:
        """Tokenises the multiple-choice questions with `chat`. Each model may have its own chat template."""
        self.chat = chat
        parts = encode_domain(self.asked.domain, chat) if self.asked.choices else {}
        self.batches = [(name, some) for name, part in parts.items() for some in equal_parts(part, BATCH_SIZE)]

    def _mean_log_likelihoods(self, pairs: list[Pair]) -> list[float]:
        return mean_log_likelihoods(self.model, pairs, tokens=self.config.teacher.planned_tokens)
