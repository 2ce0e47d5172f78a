"""Formulas: evaluation and stage 1 tell a changed one from another spelling, and leave prose alone."""

from itertools import permutations

import pytest

from raft_ray.config import RefineConfig
from raft_ray.evaluate.domain import contains, exact
from raft_ray.matching.formulas import missing_formulas
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case

# A line has spellings of one formula, and no two lines have the same.
SPELLINGS = r"""
x/y ; \frac{x}{y} ; x ÷ y
y/x
x*y ; x \cdot y
x-y ; x − y
x+y ; x + y
-x
|x| ; \left|x\right|
n!
(0, 1] ; \left(0,1\right]
[0, 1)
(1, 2)
(1, 2, 3)
x^2 ; x² ; x^{2} ; x**2
x^2+1
x^{2+1} ; x^(2+1)
\sqrt{2} ; √2 ; sqrt(2) ; \sqrt2
3\sqrt{2} ; 3*sqrt(2) ; 3 \sqrt 2
\frac{1}{\sqrt{2}} ; 1/√2
\frac{3\pi}{2} ; 3π/2 ; \dfrac{3 \pi}{2} ; 3*pi/2
\frac{3}{2\pi} ; 3/(2π)
2(x+1)
2x+1
\frac{a+b}{c} ; (a + b)/c
a+\frac{b}{c} ; a + b/c
f'(x)
f(x)
\sin x ; sin(x)
\cos x
F = ma ; F=m*a ; ma = F
f = Ma
x = 1.5 ; x=\frac{3}{2} ; x = 1.50
x = 1.5y
x \le 3 ; x ≤ 3 ; x <= 3
x < 3
O(n)
O(n log n) ; O(n \log n)
12 - 4 = 8
4 - 12 = 8
"""
FORMULAS = [line.split(" ; ") for line in SPELLINGS.strip().splitlines()]
FRAMES = ("%s", "$%s$", r"\( %s \)", "$$\n%s\n$$", r"$\boxed{%s}$", "**%s**")


@pytest.mark.parametrize("frame", FRAMES)
def test_every_spelling_is_right(frame: str) -> None:
    pairs = [(one, other) for line in FORMULAS for one in line for other in line]
    assert [(one, other) for one, other in pairs if not exact(frame % one, [other])] == []
    assert [(one, other) for one, other in pairs if not contains(f"It is {frame % one}, I think.", [other])] == []
    assert [(one, other) for one, other in pairs if exact(f"It is {frame % one}.", [other])] == []


@pytest.mark.parametrize("frame", FRAMES[:2])
def test_no_other_formula_is_right(frame: str) -> None:
    pairs = permutations((line[0] for line in FORMULAS), 2)
    assert [(one, other) for one, other in pairs if contains(f"It is {frame % one}.", [other])] == []


@pytest.mark.parametrize("frame", FRAMES[:2])
def test_a_rewrite_keeps_its_formula(frame: str) -> None:
    written = [frame % line[0] for line in FORMULAS]
    for one, other in zip(written, [*written[1:], written[0]], strict=True):
        gold, said = f"The quantity that we look for is given by {one} here.", "Here, the quantity is %s."
        assert fired_guard(Case("q", gold, said % one), RefineConfig()) is None, one
        assert fired_guard(Case("q", gold, said % other), RefineConfig()) is not None, (one, other)


@pytest.mark.parametrize(
    ("answer", "right", "wrong"),
    [
        ("2", r"$\sqrt{4} = 2$", r"$\sqrt{2}$"),
        ("2", "x = 2 km", "2π"),
        ("7", "3 + 4 = 7", "7 + 4 = 11"),
        ("7", r"She had 5, and has $\boxed{7}$.", r"She had 7, and has $\boxed{5}$."),
        ("7", "She had 5.\n#### 7", "She had 7.\n#### 5"),
        ("1000", "10 * 100 = 1,000!", "1,000 * 2 = 2,000"),
        (r"\frac12", "0.5", "12"),
        (r"\frac{-1}{2}", r"$-\frac{1}{2}$", r"$\frac{1}{2}$"),
        (r"1+\sqrt{3} i", r"$\boxed{1+\sqrt{3} i}$", r"$\boxed{1+\sqrt{3}}$"),
        (r"\frac32", r"$\boxed{1.5}$", r"$\boxed{3}$"),
        (r"30^\circ", r"\boxed{30}", r"From 30° we get \boxed{60}"),
        (r"\$36", r"$\boxed{\$36}$", r"$\boxed{\$360}$"),
        ("1,600,000", "many (1,600,000)", "many (1,600)"),
        ("E = mc^2", "E=mc²（质能方程）", "E=mc³"),
        (r"$\frac{\text{work}}{\text{time}}$", r"$\dfrac{\text{work}}{\text{time}}$", r"$\text{work}*\text{time}$"),
        ("$x_{n+1}$", "$x_{n + 1}$", "$x(n+1)$"),
        ("O(n)", "linear (O(n))", "not O(n)"),
        ("Ca²⁺", "Calcium (Ca2+)", "Ca3+"),
        ("2 million", "1 + 1 = 2 million", "1 + 1 = 2"),
        ("x = 5", r"So $\boxed{5}$.", r"So $\boxed{y = 5}$."),
        ("x = 5", "x = 2 + 3 = 5", "2x = 5"),
        ("x = 1, y = 2", r"$y=2 \text{ and } x=1$", "x = 2, y = 1"),
        ("The slope is $a/b$.", "The slope is a/b.", "The slope is $a*b$."),
    ],
)
def test_only_results_count(answer: str, right: str, wrong: str) -> None:
    assert contains(right, [answer])
    assert not contains(wrong, [answer])


@pytest.mark.parametrize(
    "response",
    [
        *("#### 18\n\nQuestion: And?\n#### 3", "It is 18.\n#### Step 3: Verify", r"18, so \boxed{B}", "#### **$18**"),
        *("9×2=18（元）", r"\boxed{\mathbf{18}}", r"$18~\text{cm}$", r"$18\,\Omega$", r"$18 \pm 2$", "36/2 = 18/day"),
        *(r"$x = 18 \implies y = 2$", "$18 + tax", "Ages 18+ may enter", "It was 20$, now it is 18$.", "x = **18**"),
    ],
)
def test_a_number_counts_with_what_stands_around_it(response: str) -> None:
    assert contains(response, ["18"])
    assert not contains(response.replace("18", "19"), ["18"])


@pytest.mark.parametrize(
    "text",
    [
        *("5-10 days", "24/7", "A/B tests", "and/or", "n/a", "day(s)", "(a) or (b)", "COVID-19", "an x-ray", "C++"),
        *("9.8 m/s²", "6.02 × 10^23", "from $5 to $10", "$5-$10", r"$5\text{ kg}$", r"$90^\circ$", "Ca(OH)2", "Fe2+"),
        *("https://a.org/?q=1", "401(k)", "2024-03-05", "*a* and *b*", "Σπάρτη", "sp³", "log a ticket", "Na⁺"),
    ],
)
def test_prose_has_no_formulas(text: str) -> None:
    assert missing_formulas(text, "") == []


@pytest.mark.parametrize("loop", ["(", "{", "$", r"\(", r"\frac{", "x^{", "1+", "|x", "9", r"\boxed{", "1,000"])
def test_a_model_that_loops_is_wrong(loop: str) -> None:
    assert not contains(loop * 3000, ["x+1", "7"])
