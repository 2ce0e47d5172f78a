"""A run is no success if it kept the original weights, or if its model cites a context that the user cannot see."""

import pytest
from plain_comparison import evaluation

from raft_ray.evaluate.learning_scores import accuracy_part
from raft_ray.report.details import summary_table
from raft_ray.report.verdict import verdict


def scores(right, citing=0, **more):
    domain = accuracy_part([place < right for place in range(40)])
    return evaluation([], 0.01, ifeval=None, domain=domain, hidden_context={"answers": citing, "n": 60}, **more)


def test_a_run_that_kept_the_original_weights_says_so_in_red():
    found = verdict("raft", {"base": scores(10), "raft": scores(10, weights_of=0, why="the original model")})

    assert found.tone == "bad"
    assert found.headline.endswith("so the run kept the original weights.")


@pytest.mark.parametrize(("citing", "tone"), [(3, "even"), (17, "bad")])
def test_answers_that_speak_of_a_hidden_context_stand_beside_the_bases_and_can_fail_a_run(citing, tone):
    methods = {"base": scores(10, 1), "raft": scores(30, citing)}
    found, grid = verdict("raft", methods), summary_table({"main": "raft", "methods": methods})
    (claim,) = (claim for claim in found.claims if "cannot see" in claim.text)
    lines = {label: cells for label, *cells in zip(*(column.cells for column in grid.columns), strict=True)}

    assert claim.text.endswith(f": {citing} of 60 (base 1).")
    assert (found.tone, claim.tone, "cannot see" in found.headline) == (tone, tone, tone == "bad")
    assert lines["Hidden context: answers"] == ["1", str(citing)]
