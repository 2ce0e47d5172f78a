"""A damaged model repeats one character up to its token limit. Whatever reads its text must come to an end."""

import pytest

from raft_ray.config import RefineConfig
from raft_ray.evaluate.domain import contains, exact
from raft_ray.generation.requests import Completion
from raft_ray.refine.guards import GUARDS
from raft_ray.refine.judges import Case, read_grade

REPEATS = 150_000
"""So many that a pattern which goes back over them takes minutes, and meets the time limit."""


@pytest.mark.timeout(60)
@pytest.mark.parametrize(
    ("start", "repeated"), [("```json", "\n"), ("Answer", " "), ("Sure", "."), ("", "`"), ("", "\u0e31")]
)
def test_a_text_that_repeats_one_character_is_read_to_its_end(start: str, repeated: str) -> None:
    text = f"{start}{repeated * REPEATS}x"
    case = Case("What is the symbol of iron?", "Fe", text)
    assert "key_facts" in [name for name, fires in GUARDS.items() if fires(case, RefineConfig())]
    assert read_grade(Completion(text)) == "not_json"
    assert not contains(text, ["Fe"])
    assert not exact(text, ["Fe"])
