"""Refines a table with a judge of one's own, which prefers answers that stay short.

python examples/own_judge.py [KEY=VALUE ...]
"""

import sys
from collections.abc import Sequence

from raft_ray import api
from raft_ray.refine.judges import Case

ROWS = [
    {"question": "How do I reset the router?", "answer": "Hold the button on the back until the light blinks."},
    {"question": "Can I return an opened box?", "answer": "You can return an opened box if you have the receipt."},
]


def brief(cases: Sequence[Case]) -> list[float | None]:
    """Gives 1 to a candidate that is no longer than the gold answer, and less to a longer one."""
    return [min(1.0, len(case.gold) / max(1, len(case.candidate))) for case in cases]


# Stage 1's workers import this file to find `brief`.
if __name__ == "__main__":
    overrides = ["refine.judges=[key_facts, own_judge:brief]", *sys.argv[1:]]
    result = api.refine("raft", overrides, train=ROWS, run_dir="runs/own-judge", resume=True)
    print(f"Refined rows: {result.refined}")
