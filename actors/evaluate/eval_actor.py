"""Generates the evaluation's answers with one vLLM engine, which loads each model's weights in turn.

Measures computed from probabilities are in `actors.generation.score_actor`.
"""

import json
from collections.abc import Iterable, Sequence
from itertools import groupby
from pathlib import Path
from typing import Any, Unpack

from actors.engine.completions import Completer
from actors.runtime.cluster import log_to_file
from actors.runtime.remote_counts import RemoteCount
from raft_ray import models as sources
from raft_ray.config import Config, DomainMetric
from raft_ray.config.references import shown
from raft_ray.evaluate import ifeval
from raft_ray.evaluate.answers import Answer, answer_lengths, truncated_shares
from raft_ray.evaluate.domain_grader import DomainGrader, Marks
from raft_ray.evaluate.facts_kept import FACTS_CONTEXT
from raft_ray.evaluate.grading import Grader, written_metric
from raft_ray.evaluate.judged import Answered, domain_cases, open_cases
from raft_ray.evaluate.learning_scores import (
    GradedResponse,
    accuracy_part,
    hidden_context_part,
    recall_part,
    text_part,
    unanswerable_part,
)
from raft_ray.evaluate.questions import KINDS, RECALL, ROW_KINDS, UNANSWERABLE, AnswerId, Questions, sampled
from raft_ray.evaluate.subset import equal_parts, subset
from raft_ray.evaluate.table_questions import question_source
from raft_ray.evaluate.versions import VLLM
from raft_ray.generation.cache import CachedGenerate, Store, across_runs
from raft_ray.generation.named_models import shared_identity
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.generation.token_limits import highest_limit, next_limit
from raft_ray.matching.options import options_of
from raft_ray.models.chat import Chat
from raft_ray.models.entailment import judged_together
from raft_ray.models.probe import PROBE_TOKENS, Probe, shortened
from raft_ray.models.small_models import share_gpu
from raft_ray.models.templates import with_context
from raft_ray.system.announce import announce

_OPENING = 32
"""Spare tokens of an answer, for the words with which a model opens it."""
_TEMPLATE = 128
"""Spare context tokens, since later models' chat templates may be longer than the first model's."""
_ANSWERABLE = ("domain", RECALL)
"""The kinds of questions whose token limit grows if it cuts many answers off."""


class EvalActor:
    """Answers the evaluation's questions with each model in turn on one vLLM engine, and scores the answers.

    Args:
        store: the run's cache of texts, in which a resumed evaluation finds its answers.
        least_limit: the token limit of the domain's answers that models which were evaluated earlier have needed.
    """

    def __init__(self, folder: str, config: Config, asked: Questions, store: Store, least_limit: int = 0) -> None:
        self.folder, self.config, self.asked, self.store = folder, config, asked, store
        self.domain_limit = max(config.eval.domain_max_new_tokens, least_limit)
        """The token limit of the domain's answers. It only grows, from one model to the next too."""

    def start(self) -> list[int]:
        """Tokenise the questions and start the engine. Returns how many questions each batch has."""
        from actors.engine.vllm_engine import Engine

        log_to_file(Path(self.config.run.dir), "evaluate")
        if self.asked.ifeval:
            ifeval.verifiers()  # A package may be missing on this node.
        folder, model = self.folder, self.config.model
        self.token_limits = self.asked.token_limits(self.config.eval, thinking=model.thinking)
        self.recall_options = options_of(self.asked.recall)
        self.grader = DomainGrader(self.config, self.asked)
        self._read(sources.load_chat(folder, model))
        # No longer than needed: the KV cache must hold one whole context. A first answer, decoded and read again, may
        # have more tokens than it was written in: twice as much room.
        needed = _TEMPLATE + max(
            len(self.prompts[key]) + limit * (3 if key.turn else 1) for key, limit in self.token_limits.items()
        )
        highest = highest_limit(self.config.eval.domain_max_new_tokens)
        needed = max([needed, *(_TEMPLATE + len(ids) + highest for key, ids in self.prompts.items() if _grows(key))])
        if self.config.eval.facts_rows != 0:
            needed = max(needed, FACTS_CONTEXT + (self.config.eval.ifeval_max_new_tokens if model.thinking else 0))
        if earlier := self.asked.earlier:
            longest_answer = max(len(self.chat.content(row.answer)) for row in earlier)
            self.earlier_limit = max(self.config.eval.domain_max_new_tokens, int(1.25 * longest_answer) + _OPENING)
            longest_prompt = max(len(self.chat.prompt(row.messages)) for row in earlier)
            needed = max(needed, longest_prompt + self.earlier_limit)
        if self.asked.has_contexts:
            longest_prompt = max(len(self.chat.prompt(request.chat)) for request in self._open_book_requests())
            needed = max(needed, longest_prompt + highest)
        self.context = min(sources.model_context(folder, model), needed)
        several = self.config.eval.ifeval_samples > 1
        self.engine = Engine(folder, model, self.config.lone_engine, context=self.context, own_seeds=several)
        if self.config.rollout.tensor_parallel == 1:
            share_gpu()
        self.loaded = self.folder
        groups = groupby(sorted(self.token_limits, key=self._group_of), key=self._group_of)
        self.batches = [batch for _, group in groups for batch in equal_parts(list(group), self.config.eval.batch)]
        return [len(batch) for batch in self.batches]

    def _group_of(self, key: AnswerId) -> tuple[int, bool, bool]:
        """Returns the key by which questions are batched: (chat turn, is sampled, is a domain question).

        Domain questions have batches of their own, so that the base model's cached answers to the general benchmarks
        can be reused with another data set.
        """
        return key.turn, sampled(key, self.config.eval), key.kind in ROW_KINDS

    def load(self, folder: str, is_base: bool = False) -> None:
        """Switches the vLLM engine to the model in `folder`. The base model's answers are shared with other runs."""
        self.is_base = is_base
        if folder != self.loaded:
            self.engine.load_weights(sources.weights_folder(folder, self.config.model))
            self.loaded = folder
            if not (chat := sources.load_chat(folder, self.config.model)).writes_as(self.chat):
                self._read(chat)
        self.identity = sources.model_identity(folder)
        self.answers = dict.fromkeys(self.token_limits, Answer())
        self.given_limits: dict[AnswerId, int] = {}
        self.marks = [Marks({metric.value: False for metric in self.grader.metrics})] * len(self.asked.domain)
        self.admitted = [False] * len(self.asked.unanswerable)
        self.recalled = [False] * len(self.asked.recall)

    def answer(self, batch: int, done: RemoteCount | None = None) -> None:
        """Answers and grades one batch of questions. Batches must be run in order.

        As soon as too many of the domain's answers are cut off, those of all batches so far are written again with
        more room (`raft_ray.generation.token_limits`).

        `done` is set to the number of answers that are written so far, counting unfinished ones in part.
        """
        announce("evaluate", "answering", batch)
        requests = {key: request for key in self.batches[batch] if (request := self._request(key))}
        written = dict.fromkeys(requests)
        while requests:
            self._write(requests, done)
            written |= dict.fromkeys(requests)
            requests, done = self._with_more_room(), None
        judged_together(lambda: list(map(self._grade, written)))

    def _with_more_room(self) -> dict[AnswerId, Request]:
        """Raises the domain's token limit if needed, and returns requests for the cut answers that gain room by it."""
        asked = self.config.eval
        if self.asked.choices and (asked.needs_choices or asked.domain_metric is DomainMetric.auto):
            return {}  # The accuracy is that of the likeliest choices.
        cut = [key for key in self.token_limits if _grows(key) and self.answers[key].truncated]
        limit = self.domain_limit
        for kind in _ANSWERABLE:
            counts = sum(key.kind == kind for key in cut), len(getattr(self.asked, kind))
            self.domain_limit = max(self.domain_limit, next_limit(limit, asked.domain_max_new_tokens, *counts))
        requests = {key: request for key in cut if (request := self._request(key))}
        return {key: request for key, request in requests.items() if request.limit != self.given_limits[key]}

    def _write(self, requests: dict[AnswerId, Request], done: RemoteCount | None) -> None:
        """Stores the loaded model's answers to `requests`, which are either all sampled or all not."""
        self.given_limits |= {key: request.limit or 0 for key, request in requests.items()}
        is_sampled = sampled(next(iter(requests)), self.config.eval)
        temperature = self.config.eval.temperature or (ifeval.SAMPLES_TEMPERATURE if is_sampled else 0.0)
        seed = self.config.run.seed if temperature else 0
        # The context depends on the table, so it must stay out of the key under which other runs find these answers.
        longest = max(self.given_limits[key] for key in requests)
        sampling = Sampling(temperature=temperature, max_new_tokens=longest, seed=seed)
        generate: Generate = Completer(self.engine, self.chat, self.context, is_sampled, done.set if done else None)
        if self.is_base:
            generate = across_runs(generate, self.cache_key())
        for key, completion in zip(requests, self._cached(generate, list(requests.values()), sampling), strict=True):
            self.answers[key] = Answer(completion.text, completion.token_ids or [], completion.truncated)

    def _request(self, key: AnswerId) -> Request | None:
        """Returns a question's request with its limit cut to the context, or None if its prompt leaves no room."""
        before = self._earlier_turns(key)
        chat = self.asked.chat(key, before)
        room = self.context - len(self.chat.prompt(chat) if before else self.prompts[key])
        limit = self.domain_limit if _grows(key) else self.token_limits[key]
        return Request(chat, key.sample, limit=min(limit, room)) if room > 0 else None

    def _earlier_turns(self, key: AnswerId) -> list[str]:
        return [self.answers[key._replace(turn=turn)].text for turn in range(key.turn)]

    def _cached(self, generate: Generate, requests: Sequence[Request], sampling: Sampling) -> list[Completion]:
        """Returns the completions that the run's cache holds for the loaded model, and generates the others."""

        def with_run_seed(requests: Sequence[Request], **_: Unpack[Sampling]) -> list[Completion]:
            # The cache derives a seed for each model, but models are compared more sharply with the same one.
            return generate(requests, **sampling)

        who = json.dumps([self.identity, self.context, shown(self.config.model), VLLM])
        return CachedGenerate(with_run_seed, who, self.store, "answers", scope="evaluation")(requests, **sampling)

    def cache_key(self) -> list[Any]:
        """Returns the loaded model's identity, vLLM settings and chat format, as a cache key for its answers."""
        rollout, prompt = self.config.rollout, self.chat.prompt([{"role": "user", "content": "?"}])
        engine = [VLLM, rollout.num_gpus > 0, rollout.tensor_parallel, *shown(rollout.vllm).items()]
        return [shared_identity(self.loaded, self.config.model), engine, prompt]

    def complete(self, requests: Sequence[Request], sampling: Sampling) -> list[Completion]:
        """Generates a text for each request with the loaded model.

        This serves prompts that are made during the evaluation, such as the questions on fact retention.
        """
        return self._cached(Completer(self.engine, self.chat, self.context, own_seeds=False), requests, sampling)

    def answer_earlier(self) -> list[GradedResponse]:
        """Answers and grades the questions of `run.earlier` with the loaded model."""
        rows = self.asked.earlier
        sampling = Sampling(temperature=0.0, max_new_tokens=self.earlier_limit, seed=0)
        completions = self.complete([Request(row.messages) for row in rows], sampling)
        grader = Grader(written_metric(self.config.eval, rows), self.config.eval.entailment_model)
        return [
            GradedResponse(row, completion.text, grader(completion.text, row.answers, options))
            for row, completion, options in zip(rows, completions, options_of(rows), strict=True)
        ]

    def answer_open_book(self, first: int) -> list[bool]:
        """Grades the loaded model on a batch of the test questions, each with its context in view."""
        batch = slice(first, first + self.config.eval.batch)
        requests = [
            Request(
                request.chat, limit=max(1, min(self.domain_limit, self.context - len(self.chat.prompt(request.chat))))
            )
            for request in self._open_book_requests(batch)
        ]
        completions = self.complete(requests, Sampling(temperature=0.0, max_new_tokens=self.domain_limit, seed=0))
        return self.grader.grade_all([Answer(completion.text) for completion in completions], first)

    def _open_book_requests(self, batch: slice = slice(None)) -> list[Request]:
        return [Request(with_context(row.messages, row.teacher_context or "")) for row in self.asked.domain[batch]]

    def _grade(self, key: AnswerId) -> None:
        """Grades a response as soon as it is written, so that a slow measure counts toward its batch's time limit."""
        response, index = self.answers[key], key.question
        if key.kind == "domain":
            self.marks[index] = self.grader.mark(index, response)
        elif key.kind == RECALL:
            self.recalled[index] = self.grader.is_right(response, self.asked.recall[index], self.recall_options[index])
        elif key.kind == UNANSWERABLE:
            self.admitted[index] = self.grader.declines(response)

    def _read(self, chat: Chat) -> None:
        """Tokenises and stores the evaluation's prompts with `chat`. Each model may have its own chat template."""
        self.chat = chat
        self.prompts = {key: self.chat.prompt(self.asked.chat(key, [""] * key.turn)) for key in self.token_limits}

    def measure(self) -> dict[str, Any]:
        """Returns the model's scores for `eval.json` that follow from its answers. Judges add theirs later.

        `domain` holds a grade for each question, by measure, and `declines` says which responses decline.
        """
        asked = self.asked
        written = {kind: [one for key, one in self.answers.items() if key.kind == kind] for kind in KINDS}
        result: dict[str, Any] = {
            # An answer without tokens means that its prompt did not fit the context.
            "too_long": {kind: sum(not self.answers[key].token_ids for key in self._of(kind)) for kind in KINDS},
            "truncated": truncated_shares(written),
            "hidden_context": hidden_context_part(
                (self.asked.chat(key, self._earlier_turns(key)), one.text)
                for key, one in self.answers.items()
                if one.token_ids
            ),
        }
        if asked.domain:
            result |= self._domain_parts()
        if asked.unanswerable:
            responses = [self.answers[key] for key in self._of(UNANSWERABLE)]
            result["unanswerable"] = unanswerable_part(asked.unanswerable, responses, self.admitted)
        if asked.ifeval:
            samples = range(self.config.eval.ifeval_samples)
            result["ifeval"] = ifeval.accuracies(asked.ifeval, *(self._texts("ifeval", sample) for sample in samples))
        if asked.general:
            given = [self.answers[key] for key in self._of("general")]
            result["length"] = answer_lengths(given)
            result["general_answers"] = self._shown(
                {"prompt": prompt, "answer": one.text} for prompt, one in zip(asked.general, given, strict=True)
            )
        return result

    def _domain_parts(self) -> dict[str, Any]:
        """Returns the parts of `measure` that follow from the responses to the answerable test questions."""
        asked, grader, texts = self.asked, self.grader, self._texts("domain")
        grades = {metric.value: [marks.correct[metric] for marks in self.marks] for metric in grader.metrics}
        samples: list[dict[str, Any]] = [
            {"prompt": row.prompt, "gold": row.answer, "answer": text}
            for text, row in zip(texts, asked.domain, strict=True)
        ]
        parts: dict[str, Any] = {"domain": grades, "questions": question_source(self.config, asked.domain)}
        parts["token_limit"] = self.domain_limit
        if grader.finds_declines:
            parts["declines"] = [marks.declined for marks in self.marks]
        if grader.search_grades:
            parts["search"] = accuracy_part(grader.search_grades)
        if grader.text_score:
            parts["text"] = text_part(grader.text_score, [marks.text_value for marks in self.marks])
            for sample, marks in zip(samples, self.marks, strict=True):
                sample["text"] = {grader.text_score.value: marks.text_value}
        graded = list(map(GradedResponse, asked.domain, texts, grades[grader.metric], strict=False))
        if asked.recall:
            written = list(map(GradedResponse, asked.recall, self._texts(RECALL), self.recalled, strict=False))
            parts["recall"] = recall_part(written, graded)
        elif asked.are_trained:
            parts["recall"] = recall_part(graded, [])
        return parts | {"answers": self._shown(samples)}

    def general_pairs(self) -> list[tuple[list[int], list[int]]]:
        """Returns the loaded model's (prompt ids, generated ids) for each general-purpose prompt that it answered."""
        pairs = [(self.prompts[key], self.answers[key].token_ids) for key in self._of("general")]
        return [(prompt, response) for prompt, response in pairs if response]

    def probe(self) -> Probe | None:
        """Returns the start of a long generated answer with vLLM's log-probabilities, or None without answers.

        They are later compared with those of transformers, to check that vLLM computes the model correctly.
        """
        pairs = [
            (prompt, self.answers[key].token_ids[: min(PROBE_TOKENS, max(0, self.context - len(prompt) - 1))])
            for key, prompt in self.prompts.items()
            if key.turn == 0
        ]
        prompt, answer = max(pairs, key=lambda pair: (len(pair[1]), -len(pair[0])), default=([], []))
        prompt = shortened(prompt)
        return Probe(prompt, answer, self.engine.logprobs(prompt, answer), self.config.model.dtype) if answer else None

    def answered(self) -> Answered:
        """Returns the loaded model's answers to the domain and the open-ended questions, for judge models to grade."""
        texts: list[list[str]] = [[] for _ in self.asked.open]
        for key in self._of("open"):
            texts[key.question].append(self.answers[key].text)
        return {
            "domain": domain_cases(self.asked.domain, self._texts("domain")),
            "open": open_cases(self.asked.open, texts),
        }

    def _texts(self, kind: str, sample: int = 0) -> list[str]:
        return [self.answers[key].text for key in self._of(kind, sample)]

    def _of(self, kind: str, sample: int = 0) -> list[AnswerId]:
        """Returns the sorted ids of the answers to one kind of question, one for each turn."""
        return sorted(key for key in self.token_limits if (key.kind, key.sample) == (kind, sample))

    def _shown(self, answers: Iterable[Any]) -> list[Any]:
        """Selects the example answers for the report, from the same questions for every model."""
        return subset(list(answers), self.config.eval.samples, self.config.run.seed)


def _grows(key: AnswerId) -> bool:
    return key.kind in _ANSWERABLE
