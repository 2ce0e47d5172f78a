"""Measures computed from a model's probabilities: drift, MMLU, and the domain's loss and multiple-choice accuracy.

One transformers model after the other; the base's hidden states on its own answers stay, to be compared with. A plain
forward is exact and, on the CPU, three times as fast as vLLM's `prompt_logprobs`.
"""

from __future__ import annotations

import contextlib
from dataclasses import asdict, replace
from itertools import pairwise
from pathlib import Path
from statistics import fmean
from typing import Any

import torch

from actors.runtime.cluster import log_to_file, use_threads
from raft_ray import models as sources
from raft_ray.config import Config, DomainMetric
from raft_ray.errors import ModelError
from raft_ray.evaluate.answer_loss import answer_pairs
from raft_ray.evaluate.drift import DriftReference
from raft_ray.evaluate.mmlu import LETTERS, Mmlu, lettered, scores
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.subset import equal_parts, subset
from raft_ray.models.chat import Chat
from raft_ray.models.head import Pair
from raft_ray.models.likelihood import Choices, Chosen, choose, encode_pair, mean_log_likelihoods
from raft_ray.models.output_identity import output_identity
from raft_ray.models.probe import Probe, model_logprobs

BATCH_SIZE = 128
"""Multiple-choice questions per call: few enough to show progress and to stay within `teacher.timeout`."""

_BY_LETTER = "Answer with the letter of the right choice."


class ScoreActor:
    """Measures drift and multiple-choice accuracy with transformers forward passes, for each model in turn."""

    def __init__(self, folder: str, config: Config, asked: Questions) -> None:
        self.folder, self.config, self.asked = folder, config, asked
        self.reference: DriftReference | None = None

    def start(self) -> list[int]:
        """Tokenises the multiple-choice questions, and returns the number in each batch."""
        log_to_file(Path(self.config.run.dir), "evaluate")
        use_threads(self.config.teacher.threads)
        folder, model = self.folder, self.config.model
        # model.context only bounds a vLLM engine's memory; benchmarks use the model's own limit.
        self.limit = sources.model_context(folder, model)
        with contextlib.suppress(ModelError):  # Not every model states one.
            self.limit = max(self.limit, sources.model_context(folder, replace(model, context=None)))
        self._read(sources.load_chat(folder, model))
        return [len(questions) for _, questions in self.batches]

    def _read(self, chat: Chat) -> None:
        """Tokenises the multiple-choice questions with `chat` and stores them in batches.

        Each model may have its own chat template, so the token ids can differ from model to model.
        """
        self.chat = chat
        self.parts = self._domain() if self.asked.choices else {}
        if (mmlu := self.asked.mmlu) is not None:
            shots = self.config.eval.mmlu_shots
            self.parts |= {f"{count}-shot": encode_mmlu(mmlu, self.chat.tokenizer, count) for count in shots}
        # Equal work in batches: those of few-shot prompts are longer, but of the same kind.
        self.batches = [(name, some) for name, part in self.parts.items() for some in equal_parts(part, BATCH_SIZE)]

    def load(self, folder: str, probe: Probe | None = None) -> None:
        """Loads the model in `folder`. Raises `ModelError` if its log-probabilities differ from vLLM's in `probe`."""
        # Before the next is loaded: two models need not fit at a time.
        self.model: Any = None
        gpus = self.config.teacher.num_gpus if torch.cuda.is_available() else 0
        self.model = sources.load_frozen(
            folder, self.config.model, gpus, trees=self.config.learner.share_prompt is not False
        )
        self.identity = output_identity(self.model, folder)
        if probe and (by := probe.difference(model_logprobs(self.model, probe.prompt, probe.answer))):
            raise ModelError(
                f"{folder}: vLLM and transformers compute it differently, {by}, so its answers cannot be trusted; try "
                "other versions of the two, or train without an evaluation (`raft-ray train`)"
            )
        if not (chat := sources.load_chat(folder, self.config.model)).writes_as(self.chat):
            self._read(chat)
        self.chosen: dict[str, list[Chosen]] = {name: [] for name in self.parts}

    def drift(self, pairs: list[Pair]) -> dict[str, float | int]:
        """Measures the KL divergence between the base model and the loaded model on the base model's own answers.

        `pairs` holds their prompt and response ids. The first call must be made with the base model loaded: it stores
        the hidden states that later models are compared with.
        """
        if self.reference is None:
            self.reference = DriftReference(
                self.model, pairs, tokens=self.config.teacher.tokens, identity=self.identity
            )
            return asdict(self.reference.unchanged())
        return asdict(self.reference.compare(self.model))

    def answer_loss(self) -> dict[str, float | int] | None:
        """Returns the loaded model's mean cross-entropy on the gold answers of up to `BATCH_SIZE` test questions."""
        pairs = answer_pairs(subset(self.asked.domain, BATCH_SIZE, self.config.run.seed), self.chat, self.limit)
        if not pairs:
            return None
        likelihoods = mean_log_likelihoods(self.model, pairs, tokens=self.config.teacher.tokens)
        return {"nats": -fmean(likelihoods), "n": len(pairs)}

    def choose(self, batch: int) -> None:
        """Records the loaded model's most likely choices for one batch of multiple-choice questions."""
        name, questions = self.batches[batch]
        self.chosen[name] += choose(self.model, questions, limit=self.limit, tokens=self.config.teacher.tokens)

    def measure(self) -> dict[str, Any]:
        """Returns the loaded model's multiple-choice results.

        `domain` has a grade for each question, by measure. `too_long` counts truncated domain questions, if accuracy is
        measured by choices. `mmlu` has the scores by number of shots.
        """
        measures = {
            "choice": ("choice", "by_sum"),
            "choice_norm": ("choice", "by_length"),
            "letter": ("letter", "by_sum"),
        }
        grades = {
            measure: [
                not one.shortened and (row.choices or [])[getattr(one, by)] in row.answers
                for one, row in zip(self.chosen[part], self.asked.domain, strict=True)
            ]
            for measure, (part, by) in measures.items()
            if part in self.parts
        }
        shortened = {part: sum(one.shortened for one in chosen) for part, chosen in self.chosen.items()}
        metric = self.config.eval.domain_metric
        counts = "choice" if metric is DomainMetric.auto else metric.value
        mmlu = self.asked.mmlu
        return {
            "domain": grades,
            "too_long": {"domain": shortened[counts]} if counts in shortened else {},
            "mmlu": mmlu
            and {
                part: scores(mmlu.test, [one.by_sum for one in chosen]) | {"shortened": shortened[part]}
                for part, chosen in self.chosen.items()
                if part.endswith("-shot")
            },
        }

    def _domain(self) -> dict[str, list[Choices]]:
        """Tokenises the domain's multiple-choice questions in two formats.

        In `choice` the answers are the choices' texts. In `letter` they are letters; it needs a letter for every
        choice.
        """
        parts: dict[str, list[Choices]] = {"choice": [], "letter": []}
        if any(len(row.choices or []) > len(LETTERS) for row in self.asked.domain):
            del parts["letter"]
        for row in self.asked.domain:
            assert row.choices is not None
            question = row.prompt.removesuffix(lettered("", row.choices))
            asked = f"{lettered(question, row.choices)}\n{_BY_LETTER}"
            read = {
                "choice": (row.messages, row.choices),
                "letter": ([*row.messages[:-1], {"role": "user", "content": asked}], LETTERS[: len(row.choices)]),
            }
            for part, questions in parts.items():
                messages, texts = read[part]
                turns = [self.chat.turn(messages, text) for text in texts]
                # Like lm-eval, drop the end-of-turn token, unless a choice is a prefix of another: `10` could then
                # never be more likely than `1`.
                ids = [turn[:-1] for turn in turns]
                nested = any(len(one) < len(other) and one == other[: len(one)] for one, other in pairwise(sorted(ids)))
                questions.append(Choices(self.chat.prompt(messages), turns if nested else ids, [*map(len, texts)]))
        return parts


def encode_mmlu(mmlu: Mmlu, tokenizer: Any, shots: int) -> list[Choices]:
    """Tokenises each MMLU question, after `shots` solved examples, and its answer letters, as lm-eval does."""
    questions = []
    for question in mmlu.test:
        prompt, letters = mmlu.prompt(question, shots), LETTERS[: len(question.choices)]
        pairs = [encode_pair(tokenizer, prompt, f" {letter}") for letter in letters]
        questions.append(Choices(pairs[0][0], [ids for _, ids in pairs], [1] * len(pairs)))
    return questions
