"""Grades a model's responses to the test questions as right, declined or wrong, and grades search on the same ones."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import starmap
from typing import NamedTuple

from raft_ray.config import Config, DomainMetric, EvalConfig, Teaches
from raft_ray.config.score_names import TextScore
from raft_ray.data import Row
from raft_ray.errors import RaftError
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.declines import admits_ignorance, repeats_refusal
from raft_ray.evaluate.grading import Grader, written_metric
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.recitals import Recitals
from raft_ray.evaluate.table_questions import original_rows
from raft_ray.evaluate.text_scores import choose_text_score, score_responses
from raft_ray.matching.options import Options, options_of
from raft_ray.models.entailment import judged_together
from raft_ray.synthesis.search import RowSearch

_log = logging.getLogger(__name__)


class Marks(NamedTuple):
    """The grades of one response to a test question."""

    correct: dict[str, bool]
    """Whether it is right, by each measure that reads text."""
    declined: bool = False
    text_value: float = 0.0
    """Its partial credit from 0 to 1, if the test has a text score."""


@dataclass(frozen=True)
class ResponseGrader:
    """Says whether a response to a row's question is right, during a training as well as after it."""

    rules: Grader = field(default_factory=Grader)
    """Grades a response that is neither a recited row nor the refusal."""
    recitals: Recitals = field(default_factory=lambda: Recitals([]))
    refusal: str | None = None
    text_score: TextScore | None = None
    """The score that gives partial credit, if the questions have one."""

    @classmethod
    def of(cls, config: Config, asked: Questions) -> ResponseGrader:
        """Returns the grader with the measure that suits the domain's questions."""
        rules = Grader(written_metric(config.eval, asked.domain), config.eval.entailment_model)
        return cls(
            rules,
            Recitals(asked.table),
            config.distill.refusal,
            text_score_for(config.eval, original_rows(asked.domain) or asked.domain),
        )

    def __call__(self, response: Answer, answers: Sequence[str], options: Options | None) -> bool:
        if self.rules.metric is not DomainMetric.exact and (known := self.by_table(response, answers)) is not None:
            return known
        return self.rules(response.text, answers, options)

    def text_value(self, response: Answer, answers: Sequence[str]) -> float:
        """Returns the partial credit of `response` from 0 to 1, or 0 if the questions have no text score."""
        if self.text_score is None:
            return 0.0
        known = self.by_table(response, answers) if self.text_score is TextScore.entailed else None
        if known is not None:
            return float(known)
        return score_responses(self.text_score, [response.text], [answers], entailment_model=self.rules.model)[0]

    def by_table(self, response: Answer, answers: Sequence[str]) -> bool | None:
        """Grades a response that recites a row or the refusal, and returns None for any other."""
        known = self.recitals.grade(response.text, answers, is_cut=response.truncated)
        return False if known is None and response.text.strip() == self.refusal else known


class DomainGrader:
    """Holds the measures that suit an evaluation's test questions, and applies them to responses."""

    def __init__(self, config: Config, asked: Questions) -> None:
        self.config, self.asked, self.model = config, asked, config.eval.entailment_model
        self._grader = ResponseGrader.of(config, asked)
        self.metric = self._grader.rules.metric
        self.metrics = list(dict.fromkeys((DomainMetric.contains, DomainMetric.exact, self.metric)))
        self.text_score = self._grader.text_score
        may_decline = bool(asked.unanswerable) or (config.data.teaches is Teaches.knowledge and not asked.choices)
        self.finds_declines = may_decline and bool(self.model or config.distill.refusal) and not asked.during_training
        self._options = options_of(asked.domain)

    def mark(self, question: int, response: Answer) -> Marks:
        """Grades the response to the test question with this index."""
        row, options = self.asked.domain[question], self._options[question]
        correct = {metric.value: self.is_right(response, row, options, metric) for metric in self.metrics}
        declined = self.finds_declines and not correct[self.metric] and self.declines(response)
        return Marks(correct, declined, self._grader.text_value(response, row.answers))

    def is_right(self, response: Answer, row: Row, options: Options, metric: DomainMetric | None = None) -> bool:
        """Returns whether `response` answers `row`, by `metric` or else by the measure that suits the test."""
        grader = replace(self._grader, rules=Grader(metric or self.metric, self.model))
        return grader(response, row.answers, options)

    def declines(self, response: Answer) -> bool:
        """Returns whether `response` says that it lacks the information or cannot answer."""
        if repeats_refusal(response.text, self.config.distill.refusal):
            return True
        is_recited = self._grader.recitals.recited_rows(response.text, is_cut=response.truncated)
        return not is_recited and admits_ignorance(response.text, self.model)

    @cached_property
    def search_grades(self) -> list[bool]:
        """Whether the nearest training row's answer is right, for each test question. It is empty without a table."""
        asked = self.asked
        if not asked.table or asked.choices or asked.are_trained:
            return []
        try:
            places = RowSearch.of(self.config, asked.table).nearest([row.prompt for row in asked.domain])
        except RaftError as error:
            _log.warning("search for the nearest row is not measured: %s", error)
            return []
        return self.grade_all([Answer(asked.table[place].answer) for place in places])

    def grade_all(self, responses: Sequence[Answer]) -> list[bool]:
        """Returns whether each response is right, for the test questions in their order."""
        return judged_together(lambda: list(starmap(self.answers_question, enumerate(responses))))

    def answers_question(self, question: int, response: Answer) -> bool:
        """Returns whether `response` is right for the test question with this index."""
        return self.is_right(response, self.asked.domain[question], self._options[question])


def text_score_for(config: EvalConfig, rows: Sequence[Row]) -> TextScore | None:
    """Returns the score that gives partial credit for `rows`, unless none suits them or the user names a measure."""
    if config.domain_metric is not DomainMetric.auto:
        return None
    return choose_text_score(rows, can_entail=config.entailment_model is not None)
