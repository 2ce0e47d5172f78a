"""The guards on a batch of candidates, and what a stronger fuser may add."""

import pytest

from raft_ray.config import RefineConfig
from raft_ray.refine.judges import Case
from raft_ray.refine.screening import refusals

GOLD = "Open the vent before you light the oven."
CANDIDATES = {
    "Before you light the oven, open the vent.": (None, None),
    f"{GOLD} Wear gloves while you do it.": ("added_claim", None),
    f"{GOLD} It takes 5 minutes.": ("invented", None),
    "Open the vent after you light the oven.": ("contradiction", "contradiction"),
}
"""The reason for which each is refused as a rewrite, and as the answer of a fuser that may add."""


@pytest.mark.parametrize("may_add", [False, True])
def test_only_a_fuser_may_add_and_nobody_may_contradict(may_add):
    cases = [Case("How do I start the oven?", GOLD, candidate) for candidate in CANDIDATES]

    assert refusals(cases, RefineConfig(), may_add=may_add) == [reasons[may_add] for reasons in CANDIDATES.values()]


def test_a_candidate_that_the_filter_drops_is_not_read_by_the_nli_model():
    cases = [Case("How?", GOLD, "Open the vent after you light the oven.")]

    assert refusals(cases, RefineConfig(entailment_model="./missing"), similar=[False]) == ["similarity"]
