"""A worked solution is graded by the number at which it arrives."""

import pytest

from raft_ray.api import grade
from raft_ray.models.entailment import NliModel

EGGS = "Ann has 16 eggs and uses 7. She sells the rest for $2 each. What does she earn?"
NUMBERS = ["1", "2", "3", "7", "9", "16", "18", "32"]


@pytest.mark.parametrize(
    ("response", "result"),
    [
        ("She has 16 - 7 = 9 eggs left. She earns 9 * 2 = $18.", "18"),
        ("16 - 7 = 9 and 9 x 2 = 18. But she sells all, so she earns 16 x 2 = 32 dollars.", "32"),
        ("Of 16 eggs she uses 7, which leaves 9. With 9 eggs, she earns $18.", "18"),
        ("1. Left: 16 - 7 = 9\n2. Earned: 9 × $2 = $18\n3. So she earns $18 for the 9 eggs.", "18"),
        ("Step 1: 16 - 7 = 9.\nStep 2: 9 * 2 = 18.\nStep 3: Write it down.", "18"),
        ("\\[ (16 - 7) \\times 2 = 18 \\]\nSo she earns **$18** in 3 hours.", "18"),
        ("(16 - 7) * 2 = 18. So she earns $18 in one day.", "18"),
        ("16 - 7 = 9, and 9 - 7 = 2. So she earns $2 from 16 eggs.", "2"),
        ("She earns 9 * 2 = 18 dollars.\nCheck: 18 / 2 + 7 = 16.", "18"),
        ("She earns $18. This is because 16 - 7 = 9 eggs are sold for $2.", "18"),
        ("Here's how to find it: 16 - 7 = 9. She earns $18.", "18"),
        ("x = 9 * $2\nx = $18\nSo she earns $18.", "18"),
        ("The answer is 18. She sells 16 - 7 = 9 eggs.", "18"),
        ("9 * 2 = 18, so she earns \\boxed{18} for 9 eggs.", "18"),
    ],
)
def test_no_number_of_the_working_passes_for_the_result(
    response: str, result: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NliModel, "probabilities", lambda *_: pytest.fail("The NLI model was asked."))

    assert [number for number in NUMBERS if grade(EGGS, response, number)] == [result]


def test_a_result_is_compared_by_value() -> None:
    assert grade(EGGS, "9 * 200 = $1,800.00", "1800", entailment_model=None)
    assert grade(EGGS, "9 * 2 = 18 dollars", "$18", entailment_model=None)
    assert not grade(EGGS, "$18 - $2 = $16", "$18", entailment_model=None)


def test_a_fact_may_be_followed_by_other_numbers() -> None:
    response = "Calcium has the atomic number 20. It was isolated in 1808."

    assert grade("What is the atomic number of calcium?", response, "20", entailment_model=None)
