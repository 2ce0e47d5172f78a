"""Stage 1 keeps who speaks to whom."""

import pytest

from raft_ray.config import RefineConfig
from raft_ray.refine.guards import speaker
from raft_ray.refine.judges import Case

HOURS = "What are your support hours?"


@pytest.mark.parametrize(
    ("question", "gold", "rewrite", "is_refused"),
    [
        (HOURS, "Our support hours are 9 to 5.", "Your support hours are 9 to 5.", True),
        (HOURS, "9 to 5", "Your support hours are 9 to 5.", True),
        (HOURS, "We answer from 9 to 5.", "They answer from 9 to 5.", True),
        ("When does my order ship?", "On Monday", "My order ships on Monday.", True),
        (HOURS, "9 to 5", "Our support hours are 9 to 5.", False),
        ("When does my order ship?", "On Monday", "Your order ships on Monday.", False),
        ("When did World War I end?", "1918", "World War I ended in 1918.", False),
    ],
)
def test_a_rewrite_keeps_the_speaker(question, gold, rewrite, is_refused):
    assert speaker(Case(question, gold, rewrite), RefineConfig(by_kind=True)) == is_refused
    assert not speaker(Case(question, gold, rewrite), RefineConfig(by_kind=False))
