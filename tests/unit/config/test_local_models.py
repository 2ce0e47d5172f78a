"""Stage 1 and the plan of its resources agree on the models that need engines."""

import pytest

from raft_ray.config import Config, RefineConfig, RefineModelConfig
from raft_ray.planning.resources import stages
from raft_ray.refine.roles import local_models


@pytest.mark.parametrize(
    ("rewriter", "fuser", "expected"),
    [("self", "none", ["self"]), ("self", "remote", ["self", "big"]), ("big", "none", ["big"]), ("remote", "none", [])],
)
def test_engines_are_planned_for_the_local_models_with_a_role(rewriter: str, fuser: str, expected: list[str]) -> None:
    models = {"big": RefineModelConfig(path="big"), "remote": RefineModelConfig(base_url="http://localhost", model="m")}
    refine = RefineConfig(rewriter=rewriter, fuser=fuser, judges=["exact", "big", "own:judge"], models=models)
    sections = {"self": "rollout", "big": "refine.models.big"}

    assert local_models(refine) == expected
    assert {each.section for each in next(stages(Config(refine=refine)))} == {sections[name] for name in expected}
