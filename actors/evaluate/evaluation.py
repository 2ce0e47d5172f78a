"""Evaluation on the cluster: every model answers the same prompts, and the answers are measured.

```
driver                EngineActor (weights swapped per model)                     ScoreActor (transformers)
  weight distances ─> (Ray tasks, first: they tell a folder that does not fit)
  per model: load ──> the probes' batches ──> scores, texts
                      each batch <─> CacheActor: what an interrupted evaluation has written
                      base only: general answers' token ids ──────────────────> base's hidden states, once
                              (a known base: from its file)
                      per model: answers to judge ───────┐                        per tuned model: KL
                      ends                               │                        per model: domain choices
                                                         └──> one judge after the other, an engine or an endpoint
                                                                  └── CacheActor: the grades that it gave before
```

An actor's process has ended before the next one starts, so no two models are in memory together. Nothing heavy runs in
the driver, which passes answers on.
"""

import json
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from actors.evaluate.answering import AnsweringEngine, answering_engine
from actors.evaluate.known_facts import FILE as FACTS_FILE
from actors.evaluate.known_facts import find_facts, stored_facts
from actors.evaluate.results import described
from actors.generation.engines import single_model
from actors.generation.score_actor import ScoreActor
from actors.generation.shared_cache import cache_actor
from actors.runtime.cluster import actor_options, enter_folder, sized_by, use_threads
from actors.runtime.process import process
from actors.runtime.progress import Bars
from actors.runtime.remote import Died, Limits, as_raft_error, last_line, root_cause, run_task, timeout_of
from raft_ray import models as sources
from raft_ray.config import Config, ModelConfig
from raft_ray.data import Row, RowTable
from raft_ray.data.taught_rows import Taught, TaughtRow, as_rows
from raft_ray.errors import ModelError, RaftError
from raft_ray.evaluate import domain
from raft_ray.evaluate.answers import Answers, answered_pairs, answers_to
from raft_ray.evaluate.domain_grader import DomainGrader
from raft_ray.evaluate.drift import weight_distance
from raft_ray.evaluate.facts_kept import mark_copies
from raft_ray.evaluate.judged import (
    Answered,
    JudgeResult,
    domain_cases,
    domain_part,
    judge_answers,
    load_judge_prompts,
    open_cases,
    open_part,
)
from raft_ray.evaluate.learning_scores import domains_part, outcomes_part
from raft_ray.evaluate.probes.earlier_probe import EarlierProbe
from raft_ray.evaluate.probes.open_probe import open_texts
from raft_ray.evaluate.probing import make_probes
from raft_ray.evaluate.questions import Questions, load_questions, with_table
from raft_ray.evaluate.subset import subset
from raft_ray.generation.cache import CachedGenerate, Store
from raft_ray.generation.named_models import generator_identity
from raft_ray.models.architectures import computes_alike
from raft_ray.models.head import Pair
from raft_ray.models.probe import LogprobCheck
from raft_ray.report.inputs import Blocks
from raft_ray.storage.files import home, write_whole
from raft_ray.storage.json_files import read_json
from raft_ray.storage.open_evaluation import begin_evaluation
from raft_ray.synthesis.earlier_run import read_earlier_run
from raft_ray.system.interrupts import interrupts
from raft_ray.system.printable import plain, printable

StageProgress = Callable[[str, int, int], None]

EARLIER_QUESTIONS = 100
"""The most questions of `run.earlier` that are asked."""

_log = logging.getLogger(__name__)


def measure(
    folders: dict[str, str],
    known: Blocks,
    config: Config,
    test_rows: list[Row] | None,
    bars: Bars,
    train: RowTable | None = None,
    earlier: Taught | None = None,
) -> dict[str, str]:
    """Evaluates each model in `folders` that has no scores in `known` yet, and adds its scores there.

    Both are keyed by model name. `known` is what `eval.json` stores under `methods`.

    They share one start of the vLLM engines. If that fails, they are evaluated one at a time. A base model in `known`
    is not evaluated again.

    Returns:
        The reason for each model that failed.

    Raises:
        RaftError: if the base model, which the others are measured against, cannot be evaluated.
    """
    failed: dict[str, str] = {}
    answers = Path(config.run.dir, "base_answers.json")

    def blocks(models: dict[str, str], retries: int) -> Blocks:
        if "base" not in known:
            answers.unlink(missing_ok=True)
        try:
            file = answers if "base" in models else None
            return evaluate_models(models, config, test_rows, report, file, train, earlier, _most_room(known))
        except Died as error:
            if not retries or interrupts.received is not None:
                raise
            bars.console.print(f"[yellow]{plain(error)}; it is started again[/]", highlight=False)
        return blocks(models, retries - 1)  # The answers so far are kept.

    def evaluate(names: list[str]) -> None:
        models = {name: folders[name] for name in ("base", *names) if name in folders}
        together = ", ".join(names)
        with recorded(together, failed, bars):
            known.update(blocks(models, config.rollout.max_failures))
        if "base" in failed:
            raise RaftError(f"base: {failed['base']}")
        if together in failed and len(names) > 1:
            del failed[together]
            bars.console.print("these models are evaluated one at a time")
            for name in names:
                evaluate([name])

    def report(what: str, done: int, total: int) -> None:
        bars.update(f"Evaluate: {what}", done, total)

    if missing := [name for name in folders if name not in known]:
        begin_evaluation(Path(config.run.dir), folders)
        evaluate(missing)
    return failed


@contextmanager
def recorded(name: str, failed: dict[str, str], bars: Bars, *fatal: type[Exception]) -> Iterator[None]:
    """Keeps a failure of the model `name` inside the `with` block from stopping the work on the other models.

    The error is printed and its message is stored in `failed[name]`. Errors of the `fatal` types propagate, as does any
    error after an interrupt.
    """
    try:
        yield
    # Whatever stops one model must not lose the hours that went into the others.
    except Exception as error:
        if interrupts.received is not None or isinstance(error, fatal):
            raise
        why = str(as_raft_error(error) or last_line(root_cause(error)))
        failed[name] = printable(why.removeprefix(f"Stage 2: {name}: "))  # The name stands before it everywhere.
        bars.console.print(f"[red]{plain(name)} failed[/]: {plain(failed[name])}", highlight=False, soft_wrap=True)


def evaluate_models(
    models: dict[str, str],
    config: Config,
    test_rows: list[Row] | None,
    progress: StageProgress = lambda stage, done, total: None,
    base_answers: Path | None = None,
    train: RowTable | None = None,
    earlier: Taught | None = None,
    least_limit: int = 0,
) -> dict[str, dict[str, Any]]:
    """Evaluates models, and returns their scores by name, as `eval.json` stores them under `methods`.

    Ray must be running. `docs/files.md` lists the fields.

    Answers are saved in the run's cache of texts, so that an interrupted evaluation can resume.

    Args:
        models: folder or hub name by method. Drift and weight distance are measured against `base`, if present.
        test_rows: the domain's test questions; None skips domain accuracy.
        progress: called with a stage's name, its completed count and its total.
        base_answers: the file for the token ids of the base's answers to general prompts, written if missing. If it
            exists, the base was already evaluated on these questions and is left out of the result.
        train: the training rows, from which the near facts are written, and which search looks through.
        earlier: the rows of `run.earlier` that still hold, if a training's plan has found them already.
        least_limit: the token limit of the domain's answers that models which were evaluated earlier have needed.

    Raises:
        RaftError: if an actor dies or times out. The message names the actor and its node.
        ModelError: if a model does not fit its base, or vLLM and transformers compute it differently.
    """
    earlier = earlier or read_earlier_run(config, train or RowTable()).kept
    asked = replace(load_questions(config, test_rows), earlier=as_rows(subset(earlier.questions, EARLIER_QUESTIONS, 0)))
    asked = with_table(config, asked, train, earlier.rows)
    if asked.unanswerable and not (config.eval.entailment_model or config.distill.refusal):
        _log.warning("unanswerable questions are not asked, since only eval.entailment_model can tell a refusal")
        asked = replace(asked, unanswerable=[])
    models = {name: models[name] for name in sorted(models, key=lambda name: name != "base")}
    known = read_json(base_answers, kind=list) if base_answers and base_answers.exists() else None
    measured: dict[str, dict[str, Any]] = {
        name: {
            **described(folder),
            **dict.fromkeys(("domain", "ifeval", "open", "length", "drift", "weight_distance", "facts")),
            **{key: [] for key in ("answers", "general_answers", "open_answers")},
            **{key: {} for key in ("seconds", "too_long", "truncated")},
        }
        for name, folder in models.items()
        if known is None or name != "base"
    }
    with cache_actor(Path(config.run.dir).absolute()) as store:
        asked = replace(asked, least_limit=least_limit)
        facts_file = base_answers.with_name(FACTS_FILE) if base_answers else None
        evaluation = Evaluation(
            models, config, asked, measured, progress, store, train or RowTable(), earlier.rows, facts_file
        )
        evaluation.weigh()
        pairs, answered = evaluation.answer()
        if known is not None:
            pairs = known or None
        elif base_answers is not None:
            write_whole(base_answers, json.dumps(pairs or []))
        evaluation.score(pairs)
        if config.eval.tasks:
            evaluation.take_tasks()
        if config.eval.judges and answered:
            evaluation.judge(answered)
    for block in measured.values():
        _summarise(block, config, asked.domain)
    return measured


@dataclass
class Evaluation:
    """An evaluation of several models. Each method adds its measures to their results in `measured`."""

    models: dict[str, str]
    config: Config
    asked: Questions
    measured: dict[str, dict[str, Any]]
    """The results by model name, without a base model that was evaluated earlier."""
    report: StageProgress
    store: Store
    """The run's cache of texts, which keeps the models' answers and the judges' grades."""
    train: RowTable = field(default_factory=RowTable)
    earlier_rows: Sequence[TaughtRow] = ()
    facts_file: Path | None = None
    """Keeps the base's facts for models that a later evaluation adds."""
    checks: dict[str, LogprobCheck | None] = field(default_factory=dict)
    """vLLM's log-probabilities for one answer of each model, which `score` checks against transformers."""

    def weigh(self) -> None:
        """Measures each model's weight distance from the base model, if there is one."""
        if "base" not in self.models:
            return
        teacher, timeout = self.config.teacher, timeout_of(self.config, "teacher")
        options = actor_options(num_cpus=teacher.num_cpus, num_gpus=0, threads=teacher.threads)
        for done, (name, block) in enumerate(self.measured.items()):
            self.report("weight distance", done, len(self.measured))
            work = partial(_distance, self.models["base"], self.models[name], self.config.model, teacher.threads)
            block["weight_distance"] = run_task(work, options, timeout, f"weight distance of {name} (a Ray task)")
        self.report("weight distance", len(self.measured), len(self.measured))

    def answer(self) -> tuple[list[Pair] | None, dict[str, Answered]]:
        """Generates and scores every model's answers.

        Returns:
            The base model's answers to general prompts, and each model's answers for the judges, if there are judges.
        """
        answers: dict[str, Answers] = {}
        for names in self._by_engine():
            self.report("engine", 0, 1)
            with answering_engine(self.models[names[0]], self.config, self.asked, self.store) as engine:
                self.report("engine", 1, 1)
                if not answers:
                    self._complete_questions(engine)
                for name in names:
                    answers[name] = self._probe(engine, name)
                for name in names:  # A model whose answers were cut off gets the room that a later one has needed.
                    block = self.measured[name]
                    if block.get("token_limit", 0) < _most_room(self.measured) and block["truncated"].get("domain"):
                        answers[name] = self._probe(engine, name)
        answered = {name: self._for_judges(given) for name, given in answers.items() if self.config.eval.judges}
        return answered_pairs(answers.get("base", {}), "general") or None, answered

    def _complete_questions(self, engine: AnsweringEngine) -> None:
        """Adds to `asked` what all models are measured against: search, the base's facts and the earlier model."""
        config, asked = self.config, self.asked
        if asked.domain and asked.table:
            grader = DomainGrader(config, asked)
            asked = replace(asked, search_grades=engine.actor.call("compute", lambda: grader.search_grades))
        if "base" in self.measured and config.eval.facts_rows != 0:
            with _timed(self.measured["base"], "facts"):
                asked = replace(
                    asked, facts=find_facts(engine, self.train, self.earlier_rows, self.facts_file, self.report)
                )
        elif "base" in self.models and config.eval.facts_rows != 0:
            asked = replace(asked, facts=stored_facts(self.facts_file))
        if config.run.earlier and (probe := EarlierProbe.of(config, asked, engine.chat)):
            engine.load(str(home(config.run.earlier).absolute() / "model"))
            run = engine.run([probe], partial(self._report_round, "the earlier model"))
            asked = replace(asked, earlier_answers=run.answers)
        self.asked = asked

    def _probe(self, engine: AnsweringEngine, name: str) -> Answers:
        """Loads the model `name`, runs all probes on it, stores its scores, and returns its answers."""
        block, is_base = self.measured[name], name == "base"
        with _timed(block, "load"):
            engine.load(self.models[name])
        asked = replace(
            self.asked, for_base=is_base, least_limit=max(self.asked.least_limit, _most_room(self.measured))
        )
        with _timed(block, "answers"):
            probes = make_probes(self.config, asked, engine.chat)
            run = engine.run(probes, partial(self._report_round, name), is_base=is_base)
            block |= run.scores or {}
            self.checks[name] = engine.logprob_check(run.answers)
        if changed := [fact for part in (block.get("facts") or {}).values() if part for fact in part["changed"]]:
            mark_copies(changed, chain(self.train, as_rows(self.earlier_rows)))
        return run.answers

    def _report_round(self, name: str, number: int, done: int, total: int) -> None:
        self.report(f"answers of {name}" + (f", round {number}" if number > 1 else ""), done, total)

    def _for_judges(self, answers: Answers) -> Answered:
        """Returns a model's answers to the domain and the open-ended questions, for judge models to grade."""
        asked = self.asked
        return {
            "domain": domain_cases(asked.domain, [answer.text for answer in answers_to(answers, "domain")]),
            "open": open_cases(asked.open, [open_texts(answers, *each) for each in enumerate(asked.open)]),
        }

    def _by_engine(self) -> list[list[str]]:
        """Groups the models that can share a vLLM engine.

        It can swap weights but keeps its first model's config, such as the base of the rotary embeddings.
        """
        groups: list[tuple[dict[str, Any], list[str]]] = []
        for name in self.measured:
            config = sources.load_config(self.models[name], self.config.model).to_dict()
            names = next((names for first, names in groups if computes_alike(first, config)), None)
            if names is None:
                groups.append((config, names := []))
            names.append(name)
        return [names for _, names in groups]

    def score(self, pairs: list[Pair] | None) -> None:
        """Checks each model's vLLM results against transformers, and measures drift, loss and multiple choice.

        Args:
            pairs: the base model's prompts and answers, on which drift is measured.
        """
        only_checks = pairs is None and not self.asked.choices
        if only_checks and self.config.rollout.tensor_parallel > 1:
            _log.warning("rollout.tensor_parallel: vLLM is not compared with transformers, which has one GPU only")
            return
        options, models = sized_by(self.config.teacher), self.models
        arguments = (next(iter(models.values())), self.config, Path(self.config.run.dir), "evaluate")
        with process("ScoreActor", ScoreActor, arguments, options, timeout_of(self.config, "teacher")) as actor:
            sizes, limits = actor.call("start", self.asked), Limits()
            # Drift is one call, however many general prompts there are.
            actor.timeout *= max(1.0, len(pairs or ()) / self.config.eval.batch)
            # An already evaluated base is loaded only as the reference for drift.
            for done, name in enumerate(models if pairs is not None else self.measured):
                block = self.measured.get(name, {"seconds": {}})
                with _timed(block, "choices" if pairs is None else "drift"):
                    actor.call("load", models[name], self.checks.get(name))
                    if pairs is not None:
                        self.report("drift", done, len(models))
                        block["drift"] = actor.call("drift", pairs)
                if name not in self.measured:
                    continue
                if self.asked.domain:
                    with _timed(block, "loss"):
                        block["loss"] = actor.call("answer_loss")
                if sizes:
                    with _timed(block, "choices"):
                        actor.work("choose", sizes, partial(self.report, f"choices of {name}"), limits=limits)
                result = actor.call("measure")
                block["too_long"] |= result["too_long"]
                if block["domain"] is not None:
                    block["domain"] |= result["domain"]
            if pairs is not None:
                self.report("drift", len(models), len(models))

    def take_tasks(self) -> None:
        """Has every model take the tasks of lm-eval."""
        from actors.evaluate.task_engine import take_tasks  # It needs the optional lm-eval.

        for names in self._by_engine():
            for name, parts in take_tasks({name: self.models[name] for name in names}, self.config, self.report):
                self.measured[name] |= parts

    def judge(self, answered: dict[str, Answered]) -> None:
        """Has the judges grade every model's answers to the open-ended and the domain questions."""
        prompts, asked = load_judge_prompts(self.config.eval), self.config.eval
        said = {judge: self.judged_by(judge, answered) for judge in asked.judges}
        for name, answers in answered.items():
            block = self.measured[name]
            if self.asked.domain:
                on_domain = {judge: found[name]["domain"] for judge, found in said.items()}
                grades, block["judged"] = domain_part(on_domain, asked.judge_prompt, prompts["domain"])
                block["domain"]["judged"] = grades
            if self.asked.open:
                on_open = {judge: found[name]["open"] for judge, found in said.items()}
                samples, block["open"] = open_part(
                    self.asked.open, answers["open"], on_open, asked.open_prompt, prompts["open"]
                )
                block["open_answers"] = subset(samples, asked.samples, self.config.run.seed)

    def judged_by(self, judge: str, answered: dict[str, Answered]) -> dict[str, dict[str, JudgeResult]]:
        """Runs one judge, and returns its grades by model and kind of question."""
        config, found = self.config, {}
        with single_model(config, judge, str(Path(config.run.dir).absolute())) as model:
            who = generator_identity(config, judge)
            for name, answers in answered.items():
                # An owner of one word is no role, so stage 1's summary does not count these requests.
                cached = partial(CachedGenerate, model, who, self.store, "grades", scope=name)
                with _timed(self.measured[name], f"judge {judge}"):
                    report = partial(self.report, f"{judge} on answers of {name}")
                    found[name] = judge_answers(config, judge, cached, answers, report)
        return found


def _most_room(blocks: Blocks) -> int:
    """Returns the highest token limit with which any of these models has answered the domain's questions, or 0."""
    return max((block.get("token_limit") or 0 for block in blocks.values()), default=0)


def _distance(base: str, tuned: str, config: ModelConfig, threads: int | None) -> dict[str, Any] | None:
    """Returns the weight distance of two models, or None for pickled weights, which cannot be read tensor by tensor.

    Raises:
        ModelError: if the models do not match. That includes vocabularies, since drift uses the base's token ids.
    """
    enter_folder()
    use_threads(threads)
    if differs := sources.vocabulary_difference(tuned, base, config):
        raise ModelError(f"{tuned}: {differs}; measure it without that base")
    folders = [sources.weights_folder(name, config) for name in (base, tuned)]
    if config.allow_pickle and not all(any(Path(folder).glob("*.safetensors")) for folder in folders):
        return None
    return weight_distance(*folders)


def _summarise(block: dict[str, Any], config: Config, questions: Sequence[Row]) -> None:
    """Replaces the per-question domain grades in a model's scores (`block`) with accuracies, in place.

    It also marks each example answer for the report as correct, declined or neither.
    """
    if (grades := block["domain"]) is None:
        return
    judged = {"judged": block.pop("judged")} if "judged" in grades else {}
    block["domain"] = domain.domain_scores(grades, config.eval.domain_metric) | judged
    if any(row.domain for row in questions):
        block["domains"] = domains_part(questions, block["domain"]["correct"])
    if (measure := block["domain"]["metric"]) in ("choice", "letter"):  # These measures do not grade the texts shown.
        measure = "contains"
    marks = subset(grades[measure], config.eval.samples, config.run.seed)
    for answer, correct in zip(block["answers"], marks, strict=True):
        answer["correct"] = correct
    if declines := block.pop("declines", None):
        block["outcomes"] = outcomes_part(block["domain"]["correct"], declines)
        shown = subset(declines, config.eval.samples, config.run.seed)
        for answer, is_declined in zip(block["answers"], shown, strict=True):
            answer["declined"] = is_declined and not answer["correct"]


@contextmanager
def _timed(block: dict[str, Any], what: str) -> Iterator[None]:
    """Adds the duration of the `with` block to `block["seconds"][what]`."""
    start = time.perf_counter()
    yield
    block["seconds"][what] = block["seconds"].get(what, 0.0) + time.perf_counter() - start
