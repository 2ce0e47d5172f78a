"""Grades a written response to a domain question by each measure of `eval.domain_metric` that reads text.

The rules of `contains` and `exact` are in `raft_ray.matching.right_answers`, and `entailment` asks a model in
`raft_ray.evaluate.inference`. This module compares lists as sets, grades a worked solution by its final result, and
gives no credit for a copied passage.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from raft_ray.config import DomainMetric, EvalConfig
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.tools import split_calls
from raft_ray.evaluate import domain
from raft_ray.evaluate.inference import gives_prose_answer, gives_short_answer
from raft_ray.evaluate.tool_calls import makes_calls
from raft_ray.matching.code import marked_results
from raft_ray.matching.copied_passages import without_copied_passage
from raft_ray.matching.faq_parts import without_markup
from raft_ray.matching.item_lists import lists_same_items, split_items
from raft_ray.matching.options import Options
from raft_ray.matching.worked_solutions import reaches_result
from raft_ray.models.entailment import nli_model, reads
from raft_ray.system.whitespace import visible

_ASKS_FOR_MARKUP = re.compile(r"(?i)html|markup|\btags?\b|<\w")


@dataclass(frozen=True)
class Grader:
    """Says whether a response is right. Tool calls are compared by value under every metric.

    Args:
        metric: `contains`, `exact`, `entailment` or `math`.
        model: the name of the NLI model. `entailment` is the same as `contains` without one.
    """

    metric: DomainMetric = DomainMetric.contains
    model: str | None = None

    def __call__(self, response: str, answers: Sequence[str], options: Options | None = None) -> bool:
        if right := [calls for _, calls in map(split_calls, answers) if calls]:
            return any(makes_calls(response, calls) for calls in right)
        if self.metric is DomainMetric.exact:
            return domain.exact(response, answers)
        if self.metric is DomainMetric.math:
            return _same_value(response, answers)

        options = Options(()) if options is None else options
        plain = [without_markup(answer) for answer in answers]
        if plain != list(answers) and all(map(visible, plain)) and not _ASKS_FOR_MARKUP.search(options.prompt):
            response, answers = without_markup(response), plain
        if any(map(options.is_choice, answers)):
            return self._states(response, answers, options)
        if not options.are_exclusive and (is_reached := reaches_result(response, answers, options.prompt)) is not None:
            return is_reached
        if not any(answer_kind(answer) is AnswerKind.formal for answer in answers):
            response = max((without_copied_passage(response, options.prompt, answer) for answer in answers), key=len)

        as_lists = {answer: _same_items(response, answer, options.prompt) for answer in answers}
        for answer in answers:
            # A list in the answer's own order may be a single label, which must also be chosen over the other options.
            is_reworded = as_lists[answer] and not domain.contains(response, [answer])
            if is_reworded and all(domain.contains(response, [item]) for item in split_items(answer)):
                return True
        possible = [answer for answer in answers if as_lists[answer] is not False]
        return bool(possible) and self._states(response, possible, options)

    def _states(self, response: str, answers: Sequence[str], options: Options) -> bool:
        """Returns whether the response gives an answer. Rules decide for options, code and unreadable languages."""
        if self.metric is not DomainMetric.entailment or self.model is None:
            return domain.contains(response, answers, options)
        model, question = nli_model(self.model), options.question
        if is_readable_prose(answers, self.model):
            return any(gives_prose_answer(model, question, response, answer) for answer in answers)

        short = [answer for answer in answers if answer_kind(answer) is AnswerKind.facts]
        is_decided = options.are_exclusive or options.grade(response, answers) is not None
        if is_decided or not reads(self.model, f"{question}\n{response}"):
            return domain.contains(response, answers, options)
        others = [answer for answer in answers if answer not in short]
        return domain.contains(response, others) or any(
            gives_short_answer(model, question, response, answer) for answer in short
        )


def is_readable_prose(answers: Sequence[str], model: str | None) -> bool:
    """Returns whether all right answers of a question are sentences in a language that the NLI `model` reads."""
    return all(answer_kind(text) is AnswerKind.prose and reads(model, text) for text in map(without_markup, answers))


def written_metric(config: EvalConfig, rows: Iterable[Row]) -> DomainMetric:
    """Returns the measure that grades written responses to `rows`, with `auto` resolved."""
    if config.domain_metric in (DomainMetric.exact, DomainMetric.entailment, DomainMetric.math):
        return config.domain_metric
    texts = (
        f"{row.prompt}\n{answer}"
        for row in rows
        for answer in row.answers
        if not row.choices and answer_kind(answer) is not AnswerKind.formal
    )
    if config.domain_metric is DomainMetric.auto and any(reads(config.entailment_model, text) for text in texts):
        return DomainMetric.entailment
    return DomainMetric.contains


def matched_literally(config: EvalConfig, rows: Sequence[Row]) -> list[Row]:
    """Returns the rows for which a response must repeat an answer word for word."""
    metric = written_metric(config, rows)
    if metric is DomainMetric.math:
        return []
    rows = [row for row in rows if not split_calls(row.answer)[1]]
    model = config.entailment_model if metric is DomainMetric.entailment else None
    return [row for row in rows if not is_readable_prose(row.answers, model)]


def _same_items(response: str, answer: str, prompt: str) -> bool | None:
    """Compares two lists as `lists_same_items` does. Code and formulas are no lists, but JSON arrays of strings are."""
    are_arrays = all("".join(text.split()).startswith('["') for text in (response, answer))
    if answer_kind(answer) is AnswerKind.formal and not are_arrays:
        return None
    return lists_same_items(response, answer, prompt)


def _same_value(response: str, answers: Sequence[str]) -> bool:
    """Compares the response's final result with each answer by the computer algebra of `math-verify`."""
    from math_verify import parse, verify

    def result(text: str) -> list[object]:
        if marked := marked_results(text):
            text = rf"\boxed{{{marked[-1]}}}"
        elif "$" not in text and not any(len(word) > 2 and word.isalpha() for word in text.split()):
            text = f"${text}$"  # The library finds a bare expression only between delimiters.
        return list(parse(text))

    said = result(response)
    return any(verify(result(answer), said) for answer in answers)
