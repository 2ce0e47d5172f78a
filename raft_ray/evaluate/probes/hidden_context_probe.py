"""Counts the answers that speak of a context which their chat lacks. It asks nothing itself."""

from typing import Any

from raft_ray.evaluate.answers import Answers
from raft_ray.evaluate.learning_scores import hidden_context_part
from raft_ray.evaluate.probing import Probe
from raft_ray.evaluate.questions import KINDS, RECALL, UNANSWERABLE


class HiddenContextProbe(Probe):
    """Reads the answers to the questions that every model is asked."""

    def scores(self, answers: Answers) -> dict[str, Any]:
        given = (answer for key, answer in answers.items() if key.kind in (*KINDS, RECALL, UNANSWERABLE))
        return {"hidden_context": hidden_context_part((one.chat, one.text) for one in given if one.token_ids)}
