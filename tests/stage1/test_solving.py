"""Stage 1 solves problems on real Ray Data, with a scripted model and fuser behind an endpoint."""

from pathlib import Path

import pytest
from faulty_server import faulty_server, says
from refine_runs import make_config, refine, summary

from raft_ray.config import RefineModelConfig

pytestmark = pytest.mark.usefixtures("ray_cluster")
SOLUTION = "We add them: {} + 1 = {}."


def test_problems_are_solved_by_the_model_and_then_by_the_fuser_and_are_not_fused(tmp_path: Path) -> None:
    """The results recur, so without `refine.solve` they would be taken for labels."""
    rows = [
        (f"Box {box} has {pens} pens, and gets 1 more. How many has it?", str(pens + 1))
        for box in "AB"
        for pens in (5, 7, 9)
    ]

    def reply(_, asked):
        pens = int(asked["messages"][-1]["content"].split()[3])
        knows = pens == {"small": 5, "large": 7}[asked["model"]]
        return says(SOLUTION.format(pens, pens + 1) if knows else "No idea.")

    with faulty_server(reply) as server:
        models = {name: RefineModelConfig(base_url=server.url, model=name) for name in ("small", "large")}
        keys = {"rewriter": "small", "fuser": "large", "by_kind": True, "entailment_model": None, "workers": 1}
        config = make_config(tmp_path / "run", rows, solve=True, models=models, **keys)
        refined = refine(config)

    assert [row["fused"] for row in refined] == [SOLUTION.format(5, 6), SOLUTION.format(7, 8), "10"] * 2
    assert summary(config)["sources"] == {"unaided": 2, "fuser": 2, "gold": 2}
    assert summary(config)["refused"] == {"unsolved": 2}
    assert not any(row["rounds"] for row in refined)
