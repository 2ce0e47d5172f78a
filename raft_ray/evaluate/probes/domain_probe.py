"""Asks the test questions, and memorised rows as they are written."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config, DomainMetric
from raft_ray.evaluate.answers import Answer, AnswerId, Answers, answers_to
from raft_ray.evaluate.domain_grader import DomainGrader, Marks
from raft_ray.evaluate.learning_scores import GradedResponse, accuracy_part, recall_part, text_part
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import RECALL, TABLE_GROUP, Questions
from raft_ray.evaluate.subset import subset
from raft_ray.evaluate.table_questions import TrainedRow, question_source
from raft_ray.generation.token_limits import highest_limit, next_limit
from raft_ray.matching.options import Options, options_of
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class DomainProbe(Probe):
    """Measures the domain's accuracy. Its token limit grows while too many answers are cut off."""

    config: Config
    asked: Questions
    grader: DomainGrader
    recall_options: list[Options]

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        return cls(config, asked, DomainGrader(config, asked), options_of(asked.recall)) if asked.domain else None

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        limit, reserve = self._next_limit(answers), highest_limit(self.config.eval.domain_max_new_tokens)
        return {
            AnswerId(kind, index): Question(row.messages, limit, TABLE_GROUP, reserve=reserve)
            for kind, rows in (("domain", self.asked.domain), (RECALL, self.asked.recall))
            for index, row in enumerate(rows)
        }

    def _limit(self, answers: Answers) -> int:
        """Returns the highest limit that this model or an earlier one has had."""
        given = (answer.limit for key, answer in answers.items() if key.kind in ("domain", RECALL))
        return max(self.config.eval.domain_max_new_tokens, self.asked.least_limit, *given)

    def _next_limit(self, answers: Answers) -> int:
        asked, limit = self.config.eval, self._limit(answers)
        by_choice = self.asked.choices and (asked.needs_choices or asked.domain_metric is DomainMetric.auto)
        if by_choice and not self.asked.during_training:
            return limit  # The accuracy is that of the likeliest choices.
        kinds = (answers_to(answers, kind) for kind in ("domain", RECALL))
        counts = ((sum(answer.truncated for answer in given), len(given)) for given in kinds)
        return max(next_limit(limit, asked.domain_max_new_tokens, *count) for count in counts)

    def grade(self, key: AnswerId, answer: Answer) -> Marks | bool:
        if key.kind == RECALL:
            return self.grader.is_right(answer, self.asked.recall[key.question], self.recall_options[key.question])
        return self.grader.mark(key.question, answer)

    def scores(self, answers: Answers) -> dict[str, Any]:
        """`domain` holds a grade for each question, by measure, and `declines` says which responses decline."""
        asked, grader, given = self.asked, self.grader, answers_to(answers, "domain")
        marks: list[Marks] = [answer.grade for answer in given]
        grades = {metric.value: [each.correct[metric] for each in marks] for metric in grader.metrics}
        samples: list[dict[str, Any]] = [
            {"prompt": row.prompt, "gold": row.answer, "answer": answer.text}
            for answer, row in zip(given, asked.domain, strict=True)
        ]
        parts: dict[str, Any] = {"domain": grades, "questions": question_source(self.config, asked.domain)}
        parts["token_limit"] = self._limit(answers)
        if grader.finds_declines:
            parts["declines"] = [each.declined for each in marks]
        if asked.search_grades:
            parts["search"] = accuracy_part(asked.search_grades)
        if grader.text_score:
            parts["text"] = text_part(grader.text_score, [each.text_value for each in marks])
            for sample, each in zip(samples, marks, strict=True):
                sample["text"] = {grader.text_score.value: each.text_value}
        texts = (answer.text for answer in given)
        graded = list(map(GradedResponse, asked.domain, texts, grades[grader.metric], strict=True))
        if asked.recall:
            recalled = zip(asked.recall, answers_to(answers, RECALL), strict=True)
            written = [GradedResponse(row, one.text, one.grade) for row, one in recalled]
            parts["recall"] = recall_part(written, [each for each in graded if isinstance(each.row, TrainedRow)])
        elif asked.are_trained:
            parts["recall"] = recall_part(graded, [])
        return parts | {"answers": subset(samples, self.config.eval.samples, self.config.run.seed)}
