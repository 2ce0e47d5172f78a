"""One-line warnings about a run that can start but may not do what the user expects."""

import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from functools import cache
from typing import Any

import numpy as np

from raft_ray.config import (
    DEFAULT_NLI_MODEL,
    Balance,
    Config,
    DomainMetric,
    Dtype,
    EvalConfig,
    ModelConfig,
    RefineConfig,
    Target,
)
from raft_ray.config.keys import assigned
from raft_ray.config.settings import as_written, flatten, presets
from raft_ray.config.usage import unread
from raft_ray.data import Row, RowTable
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import has_tools, split_calls
from raft_ray.data.rows import MAX_VERBATIM_WORDS, UNREAD_SAMPLE_ROWS, too_long_to_match
from raft_ray.distill.order import RowOrder
from raft_ray.evaluate.grading import Grader, matched_literally
from raft_ray.generation.embed import Embed, semantic_filter
from raft_ray.generation.token_limits import highest_limit
from raft_ray.matching.code import marked_results
from raft_ray.matching.languages import may_be_english
from raft_ray.models.chat import Chat
from raft_ray.models.entailment import MULTILINGUAL_MODEL, model_for, reads
from raft_ray.models.loading import stretched_context
from raft_ray.models.weight_files import stored_config
from raft_ray.storage.files import home
from raft_ray.synthesis.rehearsal import GivenPrompts
from raft_ray.system.hub import COMMIT

_REASONING = re.compile(r"(?<![a-z])cot(?![a-z])|reasoning|think|thought|rationale|explanation", re.IGNORECASE)
"""Matches the names of columns that lead to the answer, and so must not become a part of the question."""
_SAMPLE = 64
"""The maximum number of rows sampled for a warning."""


def blind_filters(methods: list[Config], rows: RowTable, embedder: Callable[[str], Embed]) -> list[str]:
    """Returns a warning for each embedder and threshold that cannot tell a faithful rewrite from an unrelated answer.

    A warning is given if at least a quarter of sampled pairs of different answers reach the similarity `refine.tau`.

    Some embedders find all texts similar, and others all texts in a language that they do not know.
    """
    answers = list(dict.fromkeys(row.answer for row in _sample(rows)))
    filters = [(each.refine.embedder, each.refine.tau) for each in methods if each.refine.enabled and each.refine.tau]
    notes = []
    for name, tau in dict.fromkeys(filters) if len(answers) > 1 else ():
        vectors_ND = embedder(name)(answers)
        similarity_N, alike_N = semantic_filter(vectors_ND, np.roll(vectors_ND, 1, axis=0), tau)
        if (share := alike_N.mean()) >= 0.25:
            notes.append(
                f"refine.embedder={name}: finds {share:.0%} of the answers to different questions at least "
                f"refine.tau={tau:g} alike, so that stage 1 hardly sees whether a rewrite says the same; raise it "
                f"above {np.quantile(similarity_N, 0.95):.2f}, or name a sentence-transformers model that knows their "
                "language"
            )
    return notes


def _short_limit(key: str, limit: int, tokens: list[int], effect: str, highest: int = 0) -> str | None:
    """Returns a warning if at least a quarter of the answer lengths in `tokens` exceed the generation `limit`.

    This is common when a demo preset is used with real data. `highest` is the room to which the limit can grow.
    """
    if not tokens or (share := np.mean(np.array(tokens) > max(limit, highest))) < 0.25:
        return None
    return f"{key}={limit}: {share:.0%} of the answers have more tokens, up to {max(tokens):,}, and {effect}; raise it"


def short_rewrites(config: RefineConfig, rows: RowTable, encode: Callable[[str], Sized]) -> str | None:
    """Returns a warning if many gold answers are longer than `refine.max_new_tokens`."""
    tokens = [len(encode(row.answer)) for row in _sample(rows) if config.enabled]
    return _short_limit("refine.max_new_tokens", config.max_new_tokens, tokens, "cut rewrites are refused")


def short_responses(config: EvalConfig, test: RowTable, encode: Callable[[str], Sized]) -> str | None:
    """Returns a warning if many test answers are longer than the room to which `eval.domain_max_new_tokens` grows."""
    asked = [row for row in _sample(test) if not (row.choices or row.is_unanswerable)]
    tokens = [_response_tokens(row, encode) for row in asked]
    limit, highest = config.domain_max_new_tokens, highest_limit(config.domain_max_new_tokens)
    effect = f"responses are cut at {highest:,} tokens at the latest"
    return _short_limit("eval.domain_max_new_tokens", limit, tokens, effect, highest)


def _response_tokens(row: Row, encode: Callable[[str], Sized]) -> int:
    """Returns the tokens that a right response needs. A worked solution reaches its result only at its end."""
    return min(len(encode(answer)) for answer in ([row.answer] if marked_results(row.answer) else row.answers))


def foreign_answers(key: str, rows: RowTable, effect: str, model: str | None = None) -> str | None:
    """Returns a warning if some sentence answers seem to be in a language that the NLI `model` does not read.

    `key` is the setting that names the model, and `effect` tells the user what follows for these answers.
    """
    answers = [row.answer for row in _sample(rows)]
    sentences = (answer for answer in answers if answer_kind(answer) is AnswerKind.prose)
    foreign = [answer for answer in sentences if not (may_be_english(answer) or reads(model, answer))]
    if not foreign:
        return None
    is_helped = model != MULTILINGUAL_MODEL and model_for("\n".join(foreign), DEFAULT_NLI_MODEL) == MULTILINGUAL_MODEL
    fix = f"; {key}={MULTILINGUAL_MODEL} reads it" if is_helped else ""
    return f"{key}: cannot read the language of {len(foreign)} of {len(answers)} sampled answers, and {effect}{fix}"


def _sample(rows: RowTable) -> list[Row]:
    return [rows[index] for index in range(0, len(rows), -(-len(rows) // _SAMPLE))]


def unread_passages(name: str, rows: RowTable | GivenPrompts) -> str | None:
    """Returns a warning if most rows have a text field that is used in neither question nor answer.

    A field that gives the answer away, such as a worked solution, is never suggested as a part of the question.

    Args:
        name: the config key and source of the rows, for the message.
    """
    fields = [field for field, count in rows.unread.items() if 2 * count >= min(len(rows), UNREAD_SAMPLE_ROWS)]
    if not fields:
        return None
    revealing = rows.solutions if isinstance(rows, RowTable) else Counter[str]()
    solutions = [field for field in fields if _REASONING.search(field) or 2 * revealing[field] > rows.unread[field]]
    if isinstance(rows, RowTable) and solutions:
        passages = [field for field in fields if field not in solutions]
        solution = next(filter(_REASONING.search, solutions), solutions[0])
        as_answer = "" if _REASONING.search(solution) else f"as the answer, set data.columns.answer={solution}, or "
        return (
            f"{name}: nothing reads the texts in {', '.join(fields)}; to train on {solution} {as_answer}as thinking, "
            f"set data.columns.reasoning={solution} model.thinking=true"
        ) + (f"; if questions need {passages[0]}, set data.columns.input={passages[0]}" if passages else "")
    fix = f"name a field that has them all, such as data.columns.input={fields[0]}"
    if isinstance(rows, GivenPrompts):
        fix = "put them into a field called input"
    return f"{name}: nothing reads the texts in {', '.join(fields)}; if questions need them, {fix}"


def unreadable_calls(test: list[Row], chat: Chat) -> str | None:
    """Returns a note if a right tool call, as the model's own template writes it, would be graded as wrong."""
    row = next((row for row in test if has_tools(row.messages) and split_calls(row.answer)[1]), None)
    if row is None or Grader()(chat.text(chat.turn(row.messages, row.answer)), row.answers):
        return None
    return "this model writes tool calls in a notation that the evaluation cannot read; set eval.domain_metric=judged"


def known_questions(asked: Mapping[str, set[str]], chats: Iterable[Messages], what: str) -> Iterator[str]:
    """Yields a warning for each evaluation set that overlaps with the training chats.

    Args:
        asked: the result of `asked_questions`.
        chats: the training chats, which are read once and not kept.
        what: the name of these chats in the message.
    """
    every = set().union(*asked.values())
    seen = every.intersection(map(str, chats)) if every else every
    for name, questions in asked.items():
        if known := len(questions & seen):
            yield f"{name}: {known:,} of {len(questions):,} questions are {what}, too, and say nothing of new ones"


def long_answers(config: Config, test: list[Row]) -> str | None:
    """Returns a warning if at least half of the test answers are too long to be matched word for word."""
    test = [row for row in test if not row.is_unanswerable]
    long = too_long_to_match(row for row in matched_literally(config.eval, test) if not row.choices)
    if not long or 2 * long < len(test) or config.eval.domain_metric is DomainMetric.judged:
        return None
    return (
        f"data.test={config.data.test}: {long:,} of {len(test):,} answers have more than {MAX_VERBATIM_WORDS} words; "
        "a response that does not hold them word for word counts as wrong: set eval.domain_metric=judged, or add short "
        "`answers`"
    )


@cache
def _preset_values() -> list[dict[str, Any]]:
    return [flatten(as_written(name)) for name in presets()]


def idle_keys(methods: list[Config]) -> Iterator[str]:
    """Yields warnings about config keys that have no effect, because every method that sets them has the feature off.

    `methods` holds the config of each trained method, which a comparison calls a row.

    These are not errors, since the rows of a comparison share keys. Values found in a preset are not reported, because
    a command such as `demo distill.method=sft` inherits them.
    """
    default, each = flatten(Config()), [(flatten(method), unread(method)) for method in methods]
    given = [
        (key, values[key], needs)
        for values, idle in each
        for key, needs in idle.items()
        if _unpinned(values.get(key)) != default.get(key)
        and all(key in off for own, off in each if own[key] == values[key])
    ]
    inherited = _preset_values() if given else []
    if not any(method.refine.by_kind for method in methods):  # Then the config does not come from the preset `auto`.
        inherited = [preset for preset in inherited if not preset["refine.by_kind"]]
    by_part: dict[str, dict[str, None]] = {}
    for key, value, needs in given:
        if all(value != preset[key] for preset in inherited):
            by_part.setdefault(needs, {})[assigned(key, value)] = None
    for needs, keys in by_part.items():
        yield f"{', '.join(keys)}: without effect; needs {needs}"


def _unpinned(value: object) -> object:
    """Removes the `@COMMIT` suffix from a Hugging Face Hub name. Any other value is returned unchanged."""
    return COMMIT.sub("", value) if isinstance(value, str) else value


def unlike_presets(methods: list[Config]) -> Iterator[str]:
    """Yields warnings if the method `opd` or `sdft` runs without the settings of its own preset."""
    for each in methods:
        uncapped = each.distill.balance is Balance.ema and each.distill.max_lambda is None
        if each.distill.method.spec.has_plain_teacher and uncapped and each.teacher.path is None:
            yield "distill.max_lambda=null: opd begins with a KL near 0, so that its λ explodes; its preset sets 100"
    fusing = [each for each in methods if each.refine.enabled and each.refine.fuser != "none"]
    if {each.target for each in fusing} - {Target.gold} == {Target.rewrite}:
        yield f"refine.fuser={fusing[0].refine.fuser}: no method trains on fused answers; none saves fusion and judges"


def few_steps(config: Config, rows: int) -> Iterator[str]:
    """Yields warnings if training ends before the end of warm-up, a second rehearsal or `learner.max_steps`.

    Unlike in transformers' trainers, `learner.max_steps` does not override the number of epochs.
    """
    learner = config.learner
    steps = RowOrder(rows, learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps).steps
    if config.distill.rehearsal.rows and (every := config.distill.rehearsal.every) >= steps > 1:
        yield f"distill.rehearsal.every={every}: of {steps} steps only the first rehearses, before any drift; lower it"
    if learner.warmup_steps >= steps:
        yield (
            f"learner.warmup_steps={learner.warmup_steps}: the training ends before the warm-up, after {steps} steps, "
            f"and never reaches learner.lr={learner.lr:g}; lower it, or raise learner.epochs"
        )
    elif steps < (learner.max_steps or 0):
        yield (
            f"learner.max_steps={learner.max_steps}: learner.epochs={learner.epochs} ends the training before, after "
            f"{steps} steps; to train longer, raise that"
        )


def unlike_measures(config: EvalConfig, test: list[Row]) -> str | None:
    """Returns a warning if validation grades generated text while the final evaluation grades the likeliest choice.

    This happens with `eval.domain_metric=auto` if all `test` rows are multiple-choice.
    """
    by_choice = config.domain_metric is DomainMetric.auto and test and all(row.choices for row in test)
    if not by_choice:
        return None
    return (
        f"eval.every={config.every}: scores what the model writes, and the final evaluation its likeliest choice; "
        "set eval.domain_metric=contains for one measure in both"
    )


def rounded_models(config: ModelConfig, *tuned: str) -> Iterator[str]:
    """Yields a warning for each fine-tuned model's folder whose weights are more precise than `model.dtype`.

    Loaders round to the nearest number, which loses part of what was learned (`raft_ray.models.rounding`).
    """
    dtype = config.dtype
    finer = {Dtype.bfloat16: ["float16", "float32"], Dtype.float16: ["float32"]}.get(dtype, [])
    for name in tuned:
        said = stored_config(home(name)) if os.path.isdir(home(name)) else {}
        if (own := said.get("dtype") or said.get("torch_dtype")) in finer:
            yield f"model.dtype={dtype}: rounds away a part of what {name} has learned; set model.dtype={own}"


def stretched_adapters(methods: list[Config]) -> Iterator[str]:
    """Yields a warning for each context length at which a trained LoRA adapter would misbehave if loaded with peft.

    Some models scale their rotary position embeddings by one set of factors for short sequences and another for long
    ones. A large `model.context` trains every row with the long set. Only the config in the run's `model/` folder
    records that, so the warning says to load `model/` instead of `adapter/`. `methods` has each training's config.
    """
    for context in {stretched_context(each.model) for each in methods if each.learner.lora.rank} - {None}:
        yield (
            f"model.context={context}: all rows are trained with the long rotary factors, but peft gives short rows "
            "the base's short ones; load model/ instead of adapter/"
        )
