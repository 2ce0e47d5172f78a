"""Grades answers with LLM judges: right or wrong for domain questions, and a quality score for open questions.

    answers of a model ──> batches ──> CachedGenerate ──> an engine here, or an endpoint
                                            └── grades that are known are not asked for again

A judge's score of one answer is in [0, 1], or none where it failed or answered nonsense; nobody guesses in its place.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any

from raft_ray.config import Config, DomainMetric, EvalConfig, RefineModelConfig
from raft_ray.config.refine import SELF
from raft_ray.data import Row
from raft_ray.errors import ConfigError
from raft_ray.evaluate.questions import OpenQuestion, chat_of
from raft_ray.evaluate.subset import equal_parts
from raft_ray.generation.cache import CachedGenerate, usage
from raft_ray.generation.named_models import is_local_model, model_config
from raft_ray.models.templates import load_prompt
from raft_ray.refine.judges import JUDGE_FIELDS, Case, JudgeScore, LlmJudge, conversation
from raft_ray.refine.roles import check_model_judges
from raft_ray.storage.hashing import text_hash
from raft_ray.system.whitespace import visible

RIGHT = 0.5
"""From this score on a judge counts an answer of the domain as right."""
BATCH_SIZE = 64
"""About how many answers a call of a judge gets: enough to fill an engine's batch, few enough to show progress."""
NO_REFERENCE = "(none)"
"""The placeholder shown to a judge if an open question has no reference answer."""
EMPTY = JudgeScore(score=0, reason="The answer is empty.")
"""The grade of an empty answer, which is not sent to a judge."""

Answered = dict[str, list[Case]]
"""A model's answers as judges read them: under `domain` one per question, under `open` one per turn."""


@dataclass(frozen=True)
class JudgeResult:
    """One LLM judge's scores, reasons and usage for one model's answers to the domain or the open-ended questions."""

    scores: list[float | None]
    reasons: list[str]
    """The judge's reason for each score, or an empty string if it gave none."""
    failures: dict[str, int]
    """How many answers got no score, by reason (`raft_ray.refine.judges.LlmJudge`)."""
    usage: dict[str, float]
    """The usage of the requests that missed the cache: `asks`, `input_tokens`, `output_tokens`, and their `cost` at an
    endpoint's price."""


def check_judges(config: Config) -> None:
    """Raises `ConfigError` if a judge is misconfigured, or if a measure needs judges and there are none."""
    asked, nobody = config.eval, "eval.judges names nobody; name a model that"
    if not asked.judges:
        if asked.domain_metric is DomainMetric.judged:
            raise ConfigError(f"eval.domain_metric=judged: {nobody} judges there")
        if asked.open is not None:
            raise ConfigError(f"eval.open={asked.open}: {nobody} scores it there")
        return
    check_model_judges("eval.judges", asked.judges, config.refine)
    if not config.has_test and asked.open is None:
        raise ConfigError(
            f"eval.judges={asked.judges}: there is nothing to judge; set data.test or eval.open, or leave the key out"
        )
    for name in asked.judges:
        context = model_config(config, name).context if is_local_model(config.refine, name) else None
        if context is not None and asked.judge_max_new_tokens >= context:
            key = "model.context" if name == SELF else f"refine.models.{name}.context"
            raise ConfigError(
                f"eval.judge_max_new_tokens={asked.judge_max_new_tokens}: leaves no room for an answer in "
                f"{key}={context}; lower it"
            )
    load_judge_prompts(asked)


def load_judge_prompts(asked: EvalConfig) -> dict[str, str]:
    """Texts of the judges' prompt files for `domain` and `open`, fields unfilled. Raises `ConfigError` naming the key
    of one that is amiss."""
    return {
        "domain": load_prompt(asked.judge_prompt, JUDGE_FIELDS, "eval.judge_prompt"),
        "open": load_prompt(asked.open_prompt, JUDGE_FIELDS, "eval.open_prompt"),
    }


def domain_cases(rows: Sequence[Row], answers: Sequence[str]) -> list[Case]:
    """Builds the judges' input for each domain answer. Its reference lists every accepted answer."""
    return [
        Case(conversation(row.messages), "\n".join(dict.fromkeys([row.answer, *row.answers])), answer)
        for row, answer in zip(rows, answers, strict=True)
    ]


def open_cases(questions: Sequence[OpenQuestion], answers: Sequence[Sequence[str]]) -> list[Case]:
    """Builds the judges' input for open questions: one case per turn, with the chat that precedes the answer."""
    return [
        Case(conversation(chat_of(question, given[:turn])), question.references[turn] or NO_REFERENCE, given[turn])
        for question, given in zip(questions, answers, strict=True)
        for turn in range(len(question.turns))
    ]


def judge_answers(
    config: Config,
    judge: str,
    make: Callable[[], CachedGenerate],
    answers: Answered,
    report: Callable[[int, int], None],
) -> dict[str, JudgeResult]:
    """Has one judge grade a model's answers, and returns the results by kind (`domain`, `open`).

    Args:
        judge: `self`, or a key of `refine.models`.
        make: creates the judge's model, with fresh usage counts for each kind. Its cache scope is the model that
            answered, so that a batch is cached or requested as a whole. With only a few requests left in a batch, a
            flaky endpoint would seem to have failed altogether.
        report: called with the number of judged answers and the total.

    Raises:
        RaftError: if an endpoint answered nothing.
        ConfigError: if an endpoint refuses the requests.
    """
    asked, price = config.eval, config.refine.models.get(judge, RefineModelConfig())
    prompts = load_judge_prompts(asked)
    total, done = sum(map(len, answers.values())), 0
    found = {}
    for kind, cases in answers.items():
        model = make()
        judging = LlmJudge(model, prompts[kind], asked.judge_max_new_tokens, config.run.seed)
        grades: dict[int, JudgeScore | None] = dict.fromkeys(range(len(cases)), EMPTY)
        written = [place for place, case in enumerate(cases) if visible(case.candidate)]
        # Avoid a tiny last batch, in which one failure would look like an outage.
        for part in equal_parts(written, BATCH_SIZE):
            report(done, total)
            grades |= zip(part, judging.grades([cases[place] for place in part]), strict=True)
            done += len(part)
        found[kind] = JudgeResult(
            [one.score if one else None for one in grades.values()],
            [(one.reason or "") if one else "" for one in grades.values()],
            dict(judging.failures),
            usage(model.spent, price),
        )
    report(total, total)
    return found


def majority(scores: Mapping[str, Sequence[float | None]]) -> tuple[list[bool], int]:
    """Takes a majority vote of the judges on each answer.

    Args:
        scores: each judge's scores of the same answers, with None for a failure.

    Returns:
        Whether more than half of the responding judges found each answer right, and the number of answers that no judge
        scored. Those count as wrong.
    """
    votes = [[score >= RIGHT for score in given if score is not None] for given in zip(*scores.values(), strict=True)]
    return [2 * sum(one) > len(one) for one in votes], sum(not one for one in votes)


def domain_part(results: Mapping[str, JudgeResult], prompt_file: str, prompt: str) -> tuple[list[bool], dict[str, Any]]:
    """Returns the LLM judges' majority vote on each test answer, and their summary for `domain.judged` in `eval.json`.

    In the summary (`docs/files.md`), a judge's `right` is the share of its judged answers that it found right, or None
    if it judged none.
    """
    correct, unjudged = majority({name: result.scores for name, result in results.items()})
    judges = _judges(results, "right", lambda score: score >= RIGHT, prompt_file, prompt)
    return correct, {"unjudged": unjudged, **judges}


def open_part(
    questions: Sequence[OpenQuestion],
    answers: Sequence[Case],
    results: Mapping[str, JudgeResult],
    prompt_file: str,
    prompt: str,
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Aggregates the judges' scores of open questions.

    A question's score is the mean over all judges and turns. If no turn was judged, it scores 0 and counts as
    `unjudged`. `answers` and each judge's scores have one entry per turn, question by question.

    Returns:
        All questions with their answers, in the format of `open_answers`, and the model's `open` part
        (`docs/files.md`).

    Raises:
        ValueError: if the numbers of scores and turns differ, or there are no questions.
    """
    count = sum(len(question.turns) for question in questions)
    if not count or any(len(result.scores) != count for result in results.values()):
        raise ValueError(f"open questions with {count} turns and other numbers of scores")
    places = iter(range(count))
    found: list[dict[str, Any]] = []
    unjudged = 0
    categories: defaultdict[str, list[float]] = defaultdict(list)
    for question in questions:
        turns: list[dict[str, Any]] = [
            {
                "prompt": asked,
                "reference": reference,
                "answer": answers[at].candidate,
                "judges": {name: {"score": one.scores[at], "reason": one.reasons[at]} for name, one in results.items()},
            }
            for asked, reference, at in zip(question.turns, question.references, places, strict=False)
        ]
        grades = [grade["score"] for turn in turns for grade in turn["judges"].values()]
        given = [score for score in grades if score is not None]
        found.append({"score": fmean(given or [0.0]), "turns": turns})
        unjudged += not given
        if question.category is not None:
            categories[question.category].append(found[-1]["score"])
    scores = [one["score"] for one in found]
    return found, {
        "score": fmean(scores),
        "n": len(scores),
        "scores": scores,
        "by_category": {name: fmean(some) for name, some in categories.items()},
        "unjudged": unjudged,
        **_judges(results, "score", float, prompt_file, prompt),
    }


def _judges(
    results: Mapping[str, JudgeResult], key: str, value: Callable[[float], float], prompt_file: str, prompt: str
) -> dict[str, Any]:
    """Summarises the judge prompt and each judge's results for `eval.json`.

    A judge's entry has its counts and usage and, under `key`, the mean `value` of its scores, or None without any.
    """
    judges = {}
    for name, result in results.items():
        values = [value(score) for score in result.scores if score is not None]
        trail = {"answered": len(values), "failures": result.failures, "usage": result.usage}
        judges[name] = {key: fmean(values) if values else None, **trail}
    return {"prompt": {"file": prompt_file, "hash": text_hash(prompt)}, "judges": judges}
