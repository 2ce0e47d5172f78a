"""Plain calculations in a text are recomputed, and everything else is left alone."""

import pytest

from raft_ray.matching.arithmetic import has_false_calculation

FALSE = [
    "So she has 12 + 5 = 19 apples.",
    r"\[ 3 \times 14 = 44 \]",
    "- Rakes: 3 x $18 = $52",
    "Total = 1,200 - 200 = 900.",
    r"Half is \frac{30}{2} = 14.",
    "First 2 + 2 = 4, and then (4 + 1) * 3 = **16**.",
]
SOUND = [
    "So she has 12 + 5 = 17 apples.",
    "- 3 x $18 = $54",
    "Total = 1,200 - 200 = 1,000.",
    "10 / 3 = 3.33",
    "17 / 5 = 3 with 2 left over",
    "1 / 2 = 50%",
    "2 + 3 = 1 + 4",
    "7 / 2 = 3 1/2",
    "2x + 3 - 1 = 8",
    "x + 3 - 1 = 8",
    "4 boxes + 2 * 3 = 10",
    "2^3 + 1 = 9",
    "1 / 0 = 5",
    "Step 2 = 7",
]


@pytest.mark.parametrize("text", [*FALSE, *SOUND])
def test_only_a_false_calculation_is_found(text):
    assert has_false_calculation(text) == (text in FALSE)
