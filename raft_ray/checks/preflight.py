"""Finds what is wrong with model, tokenizer, prompts and rows of a run whose config has passed `raft_ray.checks`.

Loads tokenizers, configs and the embedder, never a language model's weights. What it returns is what a run starts from.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field, replace
from functools import cache, partial
from operator import attrgetter
from pathlib import Path

from raft_ray import models
from raft_ray.checks.notes import (
    blind_filters,
    few_steps,
    foreign_answers,
    idle_keys,
    known_questions,
    long_answers,
    rounded_models,
    short_responses,
    short_rewrites,
    stretched_adapters,
    unlike_measures,
    unlike_presets,
    unread_passages,
    unreadable_calls,
)
from raft_ray.checks.teachers import check_teachers
from raft_ray.checks.thinking_notes import thinking_notes
from raft_ray.checks.tolerated import doubtful_settings
from raft_ray.compat.notices import warn_once
from raft_ray.config import BestBy, Config, DomainMetric, Response, Target
from raft_ray.config.refine import SELF
from raft_ray.config.scope import Scope
from raft_ray.data import BadRow, Row, RowTable, length_check, with_source
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import without_tools
from raft_ray.data.general import general_prompts
from raft_ray.data.run_tables import RunTables
from raft_ray.data.table_language import table_language
from raft_ray.data.tally import Tally
from raft_ray.data.taught_rows import Taught
from raft_ray.distill.encoding import make_encoder, target_answer
from raft_ray.errors import ConfigError, DataError, ModelError
from raft_ray.evaluate.choice_questions import LETTERS
from raft_ray.evaluate.questions import Questions, asked_questions, load_questions
from raft_ray.evaluate.table_questions import split_table
from raft_ray.evaluate.tasks import load_tasks
from raft_ray.evaluate.validation import check_matchable, validation_rows
from raft_ray.generation.embed import Embed, make_embedder
from raft_ray.generation.named_models import is_local_model, model_config
from raft_ray.models.chat import Chat
from raft_ray.models.entailment import nli_model
from raft_ray.models.locations import check_copied, whole_path
from raft_ray.models.prompts import PromptEncoder
from raft_ray.models.token_cache import TokenCache
from raft_ray.planning.parameter_counts import KnownCounts
from raft_ray.refine.roles import local_models
from raft_ray.refine.schema import SUMMARY
from raft_ray.review.corrections import Corrections, read_corrections
from raft_ray.runs import trained
from raft_ray.runs.records import has_begun
from raft_ray.storage.files import home
from raft_ray.synthesis.earlier_run import EarlierRun, read_earlier_run
from raft_ray.synthesis.rehearsal import GivenPrompts, given_prompts

MANY = 10_000
"""The number of checked rows between progress reports. Tokenizing this many takes seconds."""


@dataclass(frozen=True)
class Prepared:
    """The plan from which a run starts: its final config, and the checked model, rows and warnings."""

    folder: str
    """The student's original model: a folder, a hub name, or a base with an adapter (`raft_ray.models.locations`)."""
    context: int
    """Longest prompt + response in tokens."""
    train: RowTable
    """The training rows, and those left out of all sources (`data.on_bad_row=skip`); empty if nothing trains."""
    test: list[Row] | None
    notes: list[str] = field(default_factory=list)
    """One-line warnings to show before training."""
    validation: list[Row] = field(default_factory=list)
    """Questions of the evaluations while it trains, held out of `train` or of a file; empty without `eval.every`."""
    scope: Scope = Scope.ALL
    """The parts of the run that were checked, and may start."""
    tokens: TokenCache | None = None
    """The ids that the checks made of the training rows, if anything trains."""
    counts: KnownCounts = field(default_factory=KnownCounts)
    """The parameter counts of the trainings, which the memory check fills in."""
    earlier: Taught = field(default_factory=Taught)
    """The rows and test questions of `run.earlier` that no training row replaces."""
    config: Config = field(default_factory=Config)
    """A copy of the checked config, in which an NLI model that is unavailable is turned off."""
    others: Sequence[Config] = ()
    """The same for the other methods that train on these rows."""
    tables: RunTables = field(default_factory=RunTables)
    """The tables as they were read, before any rows were held out. The run stores them in its folder."""
    corrections: Corrections = field(default_factory=Corrections)
    """The texts that `data.train` brings in the place of written ones, if it is a workbook of a run's examples."""

    @property
    def refined(self) -> bool:
        """Whether every training row already has a fused answer, the final output of stage 1 (answer rewriting)."""
        return 0 < self.train.fused == len(self.train)


def preflight(
    config: Config,
    scope: Scope = Scope.ALL,
    *,
    others: Iterable[Config] = (),
    checked: Callable[[int], None] = lambda rows: None,
    tables: RunTables | None = None,
) -> Prepared:
    """Check model, teacher, prompt files and data of a run against each other. The training rows are read once, one at
    a time, and lie on disk from then on. An evaluation reads them only if its questions come from them.

    Args:
        scope: what will run. Without a training, rows need no targets, and none are held out for validation.
        others: of methods that train on the same rows, whose targets and teacher's prompts must fit as well.
        checked: called after every `MANY` training rows with their number so far.
        tables: the tables that were read already.

    Raises `ModelError`, `ConfigError` or `DataError` for the first thing that cannot work.
    """
    # Test rows are read also where a later command evaluates: validation rows must be none of them.
    tests = (scope | Scope.EVALUATE).of(config).eval.enabled
    # Unscoped, so that keys which another command reads are not reported as unused.
    whole, tables = deepcopy([config, *others]), tables or RunTables()
    missing = drop_missing_nli(whole, scope)
    methods, trains = [scope.of(each) for each in whole], Scope.TRAIN in scope
    config = methods[0]
    table_language([], config.data.language)  # Refuses an unknown code.
    name = models.source(config.model)
    models.check_weights(name, config.model)
    if Scope.TRAIN in scope:
        check_copied(name)
    notes = [models.check_adapter(name, each) for each in methods if trains]
    notes += [*missing, *(warning for each in methods for warning in doubtful_settings(each))]
    # Of other models nothing says that they are fine-tuned.
    ours = [path for path in (config.model.path, config.teacher.path) if path and (home(path) / trained.FILE).is_file()]
    notes += [*rounded_models(config.model, *ours), *stretched_adapters(methods if trains else [])]
    folder = models.settled(name)
    if trains:
        models.check_trainable(folder, config.model, engines=any(each.plan.uses_engines for each in methods))
    context = models.model_context(folder, config.model)
    chat = models.load_chat(folder, config.model)
    for each in methods:
        if scope.reads_rows:
            notes += check_teachers(each, folder, chat)
        check_lengths(each, context, trains=trains)
    if config.eval.enabled:
        measured = _check_evaluation(config)
    else:
        measured = Questions([], [], general_prompts(config.eval.general) if trains and config.eval.every else [])
    test, unfit = None, list[BadRow]()
    if tests and config.data.test is not None:
        questions = _test_rows(config, chat, context, tables)
        test, unfit = list(questions), with_source(questions.bad, config.data.test)
        notes += [unread_passages(f"data.test={config.data.test}", questions), long_answers(config, test)]
        notes += [f"data.test={config.data.test}: {line}" for line in questions.notices]
        notes += [short_responses(config.eval, questions, chat.content), unreadable_calls(test, chat)]
        if config.eval.entailment_model and config.eval.domain_metric in (DomainMetric.auto, DomainMetric.entailment):
            effect = "they are matched word for word"
            notes.append(foreign_answers("eval.entailment_model", questions, effect, config.eval.entailment_model))
    train, validation, rehearsed = RowTable(), list[Row](), dict[str, GivenPrompts]()
    asked = asked_questions(config, replace(measured, domain=test or []))
    tokens = TokenCache() if trains else None
    if scope.reads_rows:
        encoders = [make_encoder(each, chat) for each in methods]
        embedder = cache(make_embedder)  # Of this call alone: one may take gigabytes.
        rewriters = _check_stage1(methods, embedder)
        if trains:
            rehearsed = _check_rehearsal(methods, chat, context, embedder)
        train = _training_rows(methods, encoders, tokens, rewriters, checked, tables)
        notes[:0] = [f"data.train={config.data.train}: {line}" for line in train.notices]
        notes += [unread_passages(f"data.train={config.data.train}", train), *blind_filters(methods, train, embedder)]
        if train.contexts and scope is Scope.REFINE and config.refine.enabled:
            notes.append("a refined folder does not store the teacher's contexts; `raft-ray run` trains with them")
        notes += [short_rewrites(each.refine, train, chat.content) for each in methods]
        notes += [
            foreign_answers("refine.entailment_model", train, "they are not rewritten", each.refine.entailment_model)
            for each in methods
            if each.refine.enabled and each.refine.entailment_model
        ]
    if scope is Scope.EVALUATE and config.asks_table:
        try:
            table = _training_rows([config], [make_encoder(config, chat)], None, [], checked, tables)
            test = split_table(config, table)[1] or None
        except DataError as error:
            notes.append(f"no domain questions are asked, since the training rows cannot be read: {error}")
    earlier = EarlierRun()
    if trains:
        for each in methods:
            _check_domains(each, train)
        train, from_table = split_table(config, train)
        earlier = read_earlier_run(config, train)
        notes += [*earlier.notices(), *thinking_notes(train, chat)]
        if tests and config.asks_table:
            test = from_table or None
        if config.eval.every:
            train, validation = validation_rows(config, train, partial(_count, chat), test or (), tables)
            notes += known_questions(asked, (row.messages for row in validation), "validation rows")
            asked["eval.validation"] = {str(row.messages) for row in validation}
        if config.eval.every and config.eval.best_by is BestBy.accuracy:
            notes += [check_matchable(each.eval, validation) for each in methods]
            notes.append(unlike_measures(config.eval, test or []))
        for each in methods:
            if not (each.refine.enabled or (scope is Scope.TRAIN and resumes_refined(whole[0]))):
                check_targets(each, train)
            notes += few_steps(each, len(train.chat_starts(each.data)))
    notes += known_questions(asked, train.chats(), "training rows")
    for source, given in rehearsed.items():
        notes += [unread_passages(source, given), *known_questions(asked, given.prompts, "rehearsed")]
        unfit += given.bad
    train.bad += unfit
    notes += unlike_presets(whole) if Scope.TRAIN in scope else []
    notes = [models.other_base(name), *tables.notices, *notes, *idle_keys(whole)]
    told = [note for note in dict.fromkeys(notes) if note]
    plan = Prepared(whole_path(folder), context, train, test, told, validation, scope, tokens, earlier=earlier.kept)
    corrections = read_corrections(config, has_stored_rows=tables.is_copy("train")) if trains else Corrections()
    return replace(plan, config=whole[0], others=whole[1:], tables=tables, corrections=corrections)


def resumes_refined(config: Config) -> bool:
    """Returns whether `config` resumes a run whose stage 1 has finished, so that a training alone can use its rows."""
    return config.run.resume and config.refine.enabled and Path(config.run.dir, "refined", SUMMARY).exists()


def drop_missing_nli(methods: list[Config], scope: Scope) -> list[str]:
    """Sets each key that names an unavailable NLI model to null in `methods`, and returns a notice for it.

    Raises `ModelError` instead if the measure was asked for by name, or if a resumed run has used the model.
    """
    notices = []
    for config in methods:
        running = scope.of(config)
        validates = Scope.TRAIN in scope and config.eval.every and config.eval.best_by is BestBy.accuracy
        grades = (running.eval.enabled and (config.has_test or config.eval.facts_rows != 0)) or validates
        for section, is_used, effect in (
            ("refine", running.refine.enabled, "rewrites are not checked for reversed statements"),
            ("eval", grades, "answers are matched word for word"),
        ):
            name = getattr(config, section).entailment_model
            try:
                if is_used and name:
                    nli_model(name)
            except ModelError as error:
                problem, fix = f"{section}.entailment_model={error}", "name an NLI model of the hub, or its folder"
                is_resumed = config.run.resume and Path(config.run.dir, "config.yaml").exists()
                if is_resumed or (section == "eval" and config.eval.domain_metric is DomainMetric.entailment):
                    raise ModelError(f"{problem}; {fix}") from error
                notices.append(f"{problem}, so {effect}; {fix}")
                for other in (getattr(each, section) for each in methods):
                    if other.entailment_model == name:
                        other.entailment_model = None
    return notices


def check_lengths(config: Config, context: int, *, trains: bool = True) -> None:
    """Refuse numbers of tokens to generate that leave no room for a prompt in the context. Raises `ConfigError`."""
    asked, evaluates, watched = config.eval, config.eval.enabled, trains and config.eval.every > 0
    generates = {
        "refine.max_new_tokens": SELF in local_models(config.refine),
        "rollout.max_new_tokens": trains and config.plan.uses_distillation,
        "distill.rehearsal.max_new_tokens": trains and config.distill.rehearsal.rows > 0,
        "eval.domain_max_new_tokens": watched or (evaluates and config.has_test),
        "eval.ifeval_max_new_tokens": (
            watched and asked.best_by is BestBy.accuracy and asked.validation_ifeval_rows > 0
        )
        or (evaluates and asked.ifeval_rows != 0),
        "eval.general_max_new_tokens": watched or evaluates,
        "eval.open_max_new_tokens": evaluates and asked.open is not None,
    }
    for key in (key for key, used in generates.items() if used):
        if (tokens := attrgetter(key)(config)) >= context:
            raise ConfigError(f"{key}={tokens}: leaves no room for a prompt in a context of {context}; lower it")


def _check_domains(config: Config, rows: RowTable) -> None:
    """Raises `DataError` if a domain has no rows, or if nothing would teach the prompts that have no answer."""
    for name, domain in config.data.domains.items():
        where = f"data.domains.{name}.train={domain.train}"
        if name not in rows.domains:
            raise DataError(
                f"{where}: has no usable rows; for documents, write their rows with `raft-ray refine` and name those"
            )
        own = rows.rows(rows.domains[name].start, len(rows.domains[name]))
        if rows.unanswered and not (domain.teacher or config.teacher.path) and any(row.is_unanswerable for row in own):
            raise DataError(f"{where}: has prompts alone; add answers, or data.domains.{name}.teacher")
    if rows.unanswered == len(rows) and config.plan.table.response is not Response.sampled:
        raise DataError(
            f"data.train={config.data.train}: has prompts alone, and {config.distill.method.key} trains on answers; "
            "add answers, or train with distill.method=opd and no baseline that needs them"
        )


def _check_stage1(methods: list[Config], embedder: Callable[[str], Embed]) -> list[Chat]:
    """Checks that each method's stage 1 models and embedder can be loaded.

    Returns:
        The chat templates of the other local rewriters and fusers, which must accept each row's whole chat.
    """
    rewriters = []
    # Methods mostly share their stage 1.
    for each in {str(each.refine): each for each in methods if each.refine.enabled}.values():
        embedder(each.refine.embedder)
        for name in local_models(each.refine):
            if name != SELF:
                chat = _check_refine_model(each, name)
                if name in (each.refine.rewriter, each.refine.fuser):
                    rewriters.append(chat)
    return rewriters


def _check_rehearsal(
    methods: list[Config], chat: Chat, context: int, embedder: Callable[[str], Embed]
) -> dict[str, GivenPrompts]:
    """Checks that each method's rehearsal prompts exist or can be generated, and leave room for answers.

    Returns:
        The largest set of prompts read from each source, by source name.
    """
    found: dict[str, GivenPrompts] = {}
    for each in {str(each.distill.rehearsal): each for each in methods if each.distill.rehearsal.rows}.values():
        if (source := each.distill.rehearsal.prompts) != SELF:
            try:
                given = given_prompts(each, chat, context)
            except DataError:
                if methods[0].run.resume and has_begun(Path(methods[0].run.dir)):
                    continue  # The training has stored its prompts.
                raise
            name = f"distill.rehearsal.prompts={source}"
            found[name] = max(given, found.get(name, given), key=len)
        elif chat.user_turn:
            embedder(each.refine.embedder)
    return found


def _check_evaluation(config: Config) -> Questions:
    """Checks that the base, judges and tasks can be loaded, and returns all questions but the domain's."""
    questions = load_questions(config, None)
    load_tasks(config.eval)
    if config.eval.base:
        try:
            models.check_weights(config.eval.base, config.model)
        except ModelError as error:
            raise ModelError(str(error).replace("model.path", "eval.base")) from error
    for name in config.eval.judges:
        if name != SELF and is_local_model(config.refine, name):
            _check_refine_model(config, name)
    return questions


def _check_refine_model(config: Config, name: str) -> Chat:
    """Checks the files and context length of a local model in `refine.models`, and returns its chat template."""
    model = model_config(config, name)
    with _named(f"refine.models.{name}", "path", "context", "thinking"):
        folder = models.source(model)
        models.model_context(folder, model)
        return models.load_chat(folder, model)


@contextmanager
def _named(section: str, *keys: str) -> Iterator[None]:
    """Makes a `ModelError` from the `with` block name the config section of the model that is being checked.

    For each of `keys`, `model.KEY` in the message becomes `SECTION.KEY`, so that the user corrects the right setting.
    """
    try:
        yield
    except ModelError as error:
        shared = rf"(?<![\w./-])model\.(?=(?:{'|'.join(keys)})\b)"
        raise ModelError(re.sub(shared, f"{section}.", str(error))) from error


def _training_rows(
    methods: list[Config],
    encoders: list[PromptEncoder],
    tokens: TokenCache | None,
    rewriters: list[Chat],
    checked: Callable[[int], None],
    tables: RunTables,
) -> RowTable:
    """Reads and returns the training rows, checking that each can be used by all of `methods`.

    A row must fit the length limits in `data`, the model's context with each method's target answer, and the chat
    templates of the models that rewrite answers.
    """
    data = methods[0].data
    refuse_long = length_check(data, partial(_count, encoders[0].chat))
    wanted = {
        (repr(encoder), each.target): tokens.around(encoder) if tokens else encoder.row
        for each, encoder in zip(methods, encoders, strict=True)
    }

    def check(row: Row) -> None:
        refuse_long(row)
        for rewriter in rewriters:
            rewriter.prompt(without_tools(row.messages))
        for (_, target), encode_row in wanted.items():
            # What stage 1 will write is not known; `encode` looks at it.
            encode_row(row.index, row.messages, target_answer(row, target) or None, row.teacher_context)
        if (row.index + 1) % MANY == 0:
            checked(row.index + 1)

    table = tables.read(methods[0], "train", check)
    if table.tally[Tally.thinking] and not encoders[0].chat.thinks_in_tags:
        raise DataError(
            f"data.train={data.train}: its reasoning cannot be trained on, since the model does not think in <think> "
            "tags; leave out model.thinking"
        )
    return table


def _count(chat: Chat, messages: Messages, answer: str) -> tuple[int, int]:
    """Tokens of prompt and answer. Raises `DataError` for a chat that the chat template does not take whole."""
    return len(chat.prompt(messages)), len(chat.turn(messages, answer))


def _test_rows(config: Config, chat: Chat, context: int, tables: RunTables) -> RowTable:
    """Reads the test rows, and checks that each supports `eval.domain_metric` and that its choices fit the context."""
    assert config.data.test is not None
    name, metric = f"data.test={config.data.test}", config.eval.domain_metric
    check = length_check(config.data, partial(_count, chat))
    test = tables.read(config, "test", check)
    for row in test:
        if row.is_unanswerable:
            continue
        for number, choice in enumerate(row.choices or [], start=1):
            if (tokens := len(chat.content(choice))) >= context:
                raise DataError(
                    f"{name}: {row.where}: choice {number} has {tokens} tokens, which leaves no room for the "
                    f"question in a context of {context}; shorten it, or lower data.max_answer and set "
                    "data.on_bad_row=skip"
                )
        if metric in (DomainMetric.choice, DomainMetric.letter) and row.choices is None:
            raise ConfigError(
                f"eval.domain_metric={metric.value}: {row.where} of {name} names no choices "
                f"(data.columns.choices={config.data.columns.choices}); every test row must, or set "
                "eval.domain_metric=contains"
            )
        if metric is DomainMetric.letter and len(row.choices or []) > len(LETTERS):
            raise ConfigError(
                f"eval.domain_metric=letter: {row.where} of {name} names more than {len(LETTERS)} choices, for "
                "which there are no letters; set eval.domain_metric=choice"
            )
    return test


def check_targets(config: Config, rows: RowTable) -> None:
    """Raises `DataError` if a method trains on fused answers and a row has none. A row without a rewrite keeps its gold
    answer; if no row has one, the method is plain SFT, and a warning says so."""
    target, source = config.target, f"data.train={config.data.train}"
    if target is Target.rewrite and not rows.rewrites:
        why = "stage 1 accepted none" if config.refine.enabled else "no stage 1 runs, and no row brings one along"
        fix = "lower refine.tau, or name another refine.rewriter" if config.refine.enabled else "train on refined rows"
        warn_once(
            f"{source}: {config.distill.method.value} trains on accepted rewrites, and there are none ({why}), so it "
            f"trains on the gold answers; {fix}"
        )
    lacks_some = target is Target.fused and rows.fused < len(rows)
    if lacking := lacks_some and next((row for row in rows if row.fused is None and row.answer), None):
        raise DataError(
            f"{source}: {lacking.where}: no fused answer; have `raft-ray run` write it (refine.enabled=true), run "
            "`raft-ray refine` first, or train on the gold answers with distill.target=gold"
        )
