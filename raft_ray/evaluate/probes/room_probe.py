"""Counts the answers that lacked room. It asks nothing itself."""

from typing import Any

from raft_ray.evaluate.answers import Answers, answers_to, truncated_shares
from raft_ray.evaluate.probing import Probe
from raft_ray.evaluate.questions import KINDS


class RoomProbe(Probe):
    """Counts by kind of question the prompts that did not fit the context, and the answers that were cut off."""

    def scores(self, answers: Answers) -> dict[str, Any]:
        written = {kind: [answer for key, answer in answers.items() if key.kind == kind] for kind in KINDS}
        return {
            "too_long": {kind: sum(not one.token_ids for one in answers_to(answers, kind)) for kind in KINDS},
            "truncated": truncated_shares(written),
        }
