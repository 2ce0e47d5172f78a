"""Measures a sample of a run's rows, and its model, for the preset `auto`. No weights are loaded."""

from contextlib import suppress
from heapq import nlargest

from raft_ray import models
from raft_ray.auto.teaching import Teaching, decide_domain_set, decide_teaching
from raft_ray.config import DEFAULT_NLI_MODEL, Config, Teaches
from raft_ray.config.scope import Scope
from raft_ray.config.settings import MISSING
from raft_ray.data import Row, RowTable
from raft_ray.data.answer_kinds import KIND_SAMPLE, AnswerKind, table_kind
from raft_ray.data.own_domain import has_own_domain
from raft_ray.data.problems import are_problems
from raft_ray.data.run_tables import RunTables
from raft_ray.data.table_language import table_language
from raft_ray.data.taught_rows import shared_system_prompt
from raft_ray.errors import DataError
from raft_ray.matching.languages import ENGLISH, LANGUAGE_NAMES
from raft_ray.models.adapters import mlp_output_layers, mlp_outputs
from raft_ray.models.chat import Chat
from raft_ray.models.entailment import MULTILINGUAL_MODEL
from raft_ray.models.thinking import begins_with_thinking
from raft_ray.planning.workload import InputProfile, Lengths

LONGEST_ROWS = 16
"""The number of rows with the most characters that are tokenized beside the sample."""
QUESTIONS_PER_PASSAGE = 2
"""Rows are about documents if a context has at least this many of them on average."""


def profile_inputs(config: Config, scope: Scope, tables: RunTables | None = None) -> InputProfile:
    """Reads the rows, which it puts into `tables`, and the model's config. Raises `DataError` or `ModelError`."""
    folder = models.settled(models.source(config.model))
    chat = models.load_chat(folder, config.model)
    data = config.data
    train, test = read_tables(config, scope, tables)
    sample, lacks_answers = train.answered().sample(KIND_SAMPLE), 2 * train.unanswered > len(train)
    answers = [row.answer for row in sample]
    kind = table_kind(answers) if answers else None
    language = table_language(sample or test.sample(KIND_SAMPLE), data.language)
    nli_model = MULTILINGUAL_MODEL if language in LANGUAGE_NAMES else DEFAULT_NLI_MODEL
    is_documents, is_own = _are_about_passages(train), has_own_domain(sample, language)
    teaching = Teaching(data.teaches, "you have said so")
    if lacks_answers and data.teaches is not Teaches.knowledge:
        teaching = Teaching(Teaches.skill, "its prompts have no answers to memorise", is_domain_set=True)
    elif is_documents and data.teaches is Teaches.auto:
        teaching = Teaching(Teaches.knowledge, "its questions are about documents")
    elif kind and data.teaches is not Teaches.knowledge:
        found = decide_teaching(sample, kind, nli_model if config.eval.entailment_model else None)
        if data.teaches is Teaches.skill:
            teaching = teaching._replace(is_domain_set=found.teaches is Teaches.knowledge)
        elif found.teaches is Teaches.knowledge and not config.run.earlier:  # That test may ask for the earlier rows.
            teaching = decide_domain_set(sample, train, test.sample(KIND_SAMPLE), is_own=is_own) or found
        else:
            teaching = found
    if kind is AnswerKind.labels and teaching.teaches is Teaches.knowledge:
        kind = AnswerKind.facts
    chats = len(train.chat_starts(data))
    model = models.empty_model(folder, config.model)
    return InputProfile(
        folder=folder,
        parameters=sum(parameter.numel() for parameter in model.parameters()),
        context=models.model_context(folder, config.model),
        rows=len(train),
        kind=kind,
        is_refined=0 < train.fused == len(train),
        has_thinking=any(map(begins_with_thinking, answers)),
        train=table_lengths(train, chat),
        test=table_lengths(test, chat),
        later_turns=len(train) - chats,
        mlp_outputs=tuple(mlp_outputs(model)),
        mlp_width=max((model.get_submodule(name).in_features for name in mlp_output_layers(model)), default=0),
        has_choices=any(row.choices for row in test.sample(LONGEST_ROWS)),
        teaches=teaching.teaches,
        teaches_reason=teaching.reason,
        distinct_chats=min(chats, len({str(row.messages) for row in sample})),
        is_english=language == ENGLISH,
        language=language,
        contexts=train.contexts,
        is_documents=is_documents,
        has_own_domain=is_own,
        system=shared_system_prompt(sample),
        nli_model=nli_model,
        is_domain_set=teaching.is_domain_set,
        has_problems=teaching.teaches is Teaches.skill and bool(sample) and are_problems(sample),
        lacks_answers=lacks_answers,
    )


def read_tables(config: Config, scope: Scope, tables: RunTables | None) -> tuple[RowTable, RowTable]:
    """Returns the training and the test rows, and puts them into `tables`. A table that is not read is empty."""
    tables = tables or RunTables()
    has_rows = scope.reads_rows and MISSING not in config.data.sources
    train = tables.read(config, "train") if has_rows else RowTable()
    return train, tables.read(config, "test") if config.data.test else RowTable()


def _are_about_passages(table: RowTable) -> bool:
    if 2 * table.contexts <= len(table):
        return False
    return QUESTIONS_PER_PASSAGE * len({hash(row.teacher_context) for row in table}) <= table.contexts


def table_lengths(table: RowTable, chat: Chat) -> Lengths:
    """Counts the tokens of a sample of the rows, and of the rows with the most characters."""
    sampled = _token_counts(table.sample(KIND_SAMPLE), chat)
    if not sampled:
        return Lengths()
    longest = []
    if len(table) > KIND_SAMPLE:
        longest += nlargest(LONGEST_ROWS, table, key=lambda row: len(row.answer))
        longest += nlargest(LONGEST_ROWS, table, key=lambda row: sum(len(turn["content"]) for turn in row.messages))
    prompts, answers = zip(*sampled, *_token_counts(longest, chat), strict=True)
    usual = sorted(answer for _, answer in sampled)[int(0.95 * len(sampled))]
    contexts = nlargest(LONGEST_ROWS, {row.teacher_context or "" for row in table}, key=len) if table.contexts else []
    return Lengths(max(prompts), max(answers), usual, max((len(chat.content(text)) for text in contexts), default=0))


def _token_counts(rows: list[Row], chat: Chat) -> list[tuple[int, int]]:
    """Returns the tokens of each row's prompt and answer. Rows that the template refuses are reported by preflight."""
    counts = []
    for row in rows:
        with suppress(DataError):
            answer = max(row.answer, row.fused or "", key=len)
            counts.append((len(chat.prompt(row.messages)), len(chat.turn(row.messages, answer)) if answer else 0))
    return counts
