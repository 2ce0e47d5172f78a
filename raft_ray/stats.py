"""All intervals and tests: of numbers per row, and of methods with one or several seeds on the same questions.

A method's answers are a list of grades (0 or 1, or any score in [0, 1]) for each seed, on the same questions in the
same order. Where a question was answered several times, its score is the mean over these samples: the question is what
is drawn. Questions differ in difficulty and training runs in luck, so both add to a mean's error, and Student's t takes
into account how little two or three seeds tell of theirs. (One seed tells nothing of it: its intervals are of questions
alone.) In simulations tests call equal methods different in about 6% of cases at most, also against one model without
seeds, such as the base. Where the seeds of one method scatter far more than those of the other it is up to 12% with two
seeds, and 8% with three. Against the base two seeds miss three in ten differences of 25 points where training moves
accuracy by 2; three seeds miss none.

Shapes: S seeds, Q questions.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from statistics import fmean
from typing import Any

import numpy as np

CONFIDENCE = 0.95

Grades = Sequence[Sequence[float]]
"""[S][Q]: for each seed, the score of each question."""


@dataclass(frozen=True)
class Estimate:
    """A mean with its interval."""

    mean: float
    low: float | None
    high: float | None
    """Ends of the interval; none where there is nothing to tell its width from."""


@dataclass(frozen=True)
class Paired:
    """The difference of two methods over the same questions."""

    difference: Estimate
    """Mean of a - b with its interval."""
    p: float
    """Two-sided: McNemar's exact test for one seed each of right and wrong answers, else a t test."""
    only_a: int
    """Questions that a alone got right in more than half of its seeds or samples; `only_b` likewise."""
    only_b: int
    p_models: float | None
    """Of several seeds: whether these very models differ, with the questions as the only source of chance. `p` asks it
    of the methods, which two seeds seldom settle."""


def estimate(grades: Grades) -> Estimate:
    """The mean over seeds and questions with Wilson's interval, for as many independent answers as would have the same
    error: it holds near 0 and 1, too. Raises `ValueError` for seeds with other numbers of questions, or none.

    Example:
        >>> found = estimate([[1] * 8 + [0] * 2])
        >>> f"{found.mean:.0%} ({found.low:.0%} to {found.high:.0%})"
        '80% (49% to 94%)'
    """
    table_SQ = _table(grades)
    mean = float(table_SQ.mean())
    error, free = _error(table_SQ.mean(0), table_SQ.mean(1))
    # Scores that are all alike, as those of a few questions may be, prove no more than as many right and wrong answers.
    alike = error < 1e-9 or (np.isin(table_SQ, (0.0, 1.0)).all() and (table_SQ == table_SQ[0]).all())
    if alike:
        return Estimate(mean, *wilson(mean, table_SQ.shape[1]))
    return Estimate(mean, *wilson(mean, mean * (1 - mean) / error**2, free))


def estimate_of(values: Sequence[float]) -> Estimate:
    """The mean of one number per seed, such as a drift, between the least and the most of them; of one seed alone."""
    return Estimate(fmean(values), *((min(values), max(values)) if len(values) > 1 else (None, None)))


def mean_of(values: Sequence[float]) -> Estimate:
    """The mean of one or more independent numbers, such as one per row, with Student's interval; there is none of a
    single number, nor where one is infinite.

    Example:
        >>> found = mean_of([1.0, 2.0, 3.0])
        >>> f"{found.mean} ({found.low:.2f} to {found.high:.2f})"
        '2.0 (-0.48 to 4.48)'
    """
    drawn = np.asarray(values, dtype=np.float64)
    mean = float(drawn.mean())
    if len(drawn) == 1 or not math.isfinite(mean):
        return Estimate(mean, None, None)
    width = _quantile(len(drawn) - 1) * float(drawn.std(ddof=1)) / math.sqrt(len(drawn))
    return Estimate(mean, mean - width, mean + width)


def paired(a: Grades, b: Grades, *, both_trained: bool = False) -> Paired:
    """Whether a is better than b on the same questions. `both_trained`: a single seed has had luck, too, as much as
    each of the other's; the base has had none. Raises `ValueError` where the questions differ in number.

    Example:
        >>> found = paired([[1, 1, 1, 1, 1, 1, 1, 0]], [[1, 0, 0, 0, 0, 0, 0, 0]])  # one seed each, eight questions
        >>> found.difference.mean, found.only_a, found.only_b, found.p
        (0.75, 6, 0, 0.03125)
    """
    first_SQ, second_SQ = _tables(a, b)
    wins = first_SQ.mean(0) > 0.5, second_SQ.mean(0) > 0.5
    only_a, only_b = int((wins[0] & ~wins[1]).sum()), int((wins[1] & ~wins[0]).sum())
    # Of equal scores, one and three seeds may have means that differ in their last bit.
    difference_Q = (first_SQ.mean(0) - second_SQ.mean(0)).round(12)
    mean = float(difference_Q.mean())
    seeds = [first_SQ.mean(1), second_SQ.mean(1)]
    if both_trained and min(map(len, seeds)) == 1:
        seeds = [each * math.sqrt(len(each) + 1) for each in seeds]  # σ² / S + σ², in place of σ² / S.
    error, free = _error(difference_Q, *seeds)
    one_each = len(first_SQ) == len(second_SQ) == 1
    exact = one_each and np.isin([first_SQ, second_SQ], (0.0, 1.0)).all()
    p = mcnemar(only_a, only_b) if exact else _t_test(difference_Q, error, free)
    p_models = None if one_each else _t_test(difference_Q, *_error(difference_Q))
    width = _quantile(free) * error
    return Paired(Estimate(mean, max(-1.0, mean - width), min(1.0, mean + width)), p, only_a, only_b, p_models)


def ratio(a: Grades, b: Grades) -> Estimate:
    """The mean of a over the mean of b, with the interval of its logarithm; none for a ratio of 0, nor for one that may
    be ten times as high. Raises `ValueError` where b's mean is 0, or the questions differ in number."""
    first_SQ, second_SQ = _tables(a, b)
    if not second_SQ.any():
        raise ValueError("a ratio to a mean of 0")
    share = float(first_SQ.mean() / second_SQ.mean())
    if not share:
        return Estimate(share, None, None)
    second_SQ = share * second_SQ  # Whose mean is a's: what chance adds to the difference, it adds to the ratio.
    error, free = _error(first_SQ.mean(0) - second_SQ.mean(0), first_SQ.mean(1), second_SQ.mean(1))
    reach = _quantile(free) * error / float(first_SQ.mean())
    if reach > math.log(10):
        return Estimate(share, None, None)
    return Estimate(share, share / math.exp(reach), share * math.exp(reach))


def on_base(own: Grades, base: Grades) -> dict[str, Any]:
    """What is left of the base's score, as `eval.json` and `compare.json` have it (`docs/files.md`). `base`: nothing
    where it was not measured, or `own` are the base's. Returns `retention`, `retention_low` and `retention_high`, the
    ratio to the base's mean with its interval, and `on_base`, the paired difference; each is none where it cannot be
    told."""
    kept = ratio(own, base) if base and np.any(base) else None
    return {
        "retention": kept and kept.mean,
        "retention_low": kept and kept.low,
        "retention_high": kept and kept.high,
        "on_base": asdict(paired(own, base)) if base else None,
    }


def describe_retention(score: Mapping[str, Any]) -> str:
    """`97% [90% to 104%]` of what `on_base` returns; without an interval that is not there or has no width."""
    mean, *ends = (score[f"retention{end}"] for end in ("", "_low", "_high"))
    low, high = ("" if end is None else f"{end:.0%}" for end in ends)
    return f"{mean:.0%}" + (f" [{low} to {high}]" if low != high else "")


def mcnemar(only_a: int, only_b: int) -> float:
    """McNemar's exact two-sided p: could a fair coin have decided the questions that only one side got right?"""
    from scipy.stats import binomtest

    return float(binomtest(only_a, only_a + only_b).pvalue) if only_a + only_b else 1.0


def shortfall_p(share: float, n: int, aim: float) -> float:
    """Returns the p value of scoring only `share` on `n` questions if the true share is `aim`, or 1 if the aim is met.

    This is the exact binomial tail, doubled to match the other two-sided tests. Wilson's interval would call a single
    miss in three questions a clear shortfall. `share * n` need not be whole, so `share` may be a mean over seeds.

    Example:
        >>> round(shortfall_p(15 / 18, 18, aim=0.9), 2)
        0.53
    """
    from scipy.special import betainc

    if round(share, 9) >= aim:
        return 1.0
    right = share * n
    return min(1.0, 2 * float(betainc(n - right, right + 1, 1 - aim)))


def wilson(share: float, n: float, free: float = math.inf) -> tuple[float, float]:
    """Wilson's 95% interval of a share that was found among `n`; of no width where that is nothing. `free`: degrees of
    freedom that its error is known with."""
    if n <= 0:
        return share, share
    t = _quantile(free)
    middle, scale = share + t**2 / (2 * n), 1 + t**2 / n
    width = t * math.sqrt(share * (1 - share) / n + (t / (2 * n)) ** 2)
    # Rounding must not leave the share itself outside.
    return max(0.0, min(share, (middle - width) / scale)), min(1.0, max(share, (middle + width) / scale))


def _t_test(difference_Q: np.ndarray, error: float, free: float) -> float:
    """The two-sided p of the mean difference, whose `_error` this is."""
    from scipy.special import stdtr  # Every process of a run imports this module, and would load scipy.

    mean = float(difference_Q.mean())
    p = float(2 * stdtr(free, -abs(mean) / error)) if error else float(mean == 0)
    # Differences that are all alike, as those of a few questions may be, prove no more than as many coins.
    return max(p, mcnemar(len(difference_Q), 0))


def _table(grades: Grades) -> np.ndarray:
    """[S, Q] float64."""
    lengths = {len(one) for one in grades}
    if len(lengths) != 1 or 0 in lengths:
        raise ValueError(f"seeds over {sorted(lengths)} questions: each must have the same ones, and at least one")
    return np.asarray(grades, dtype=np.float64)


def _tables(a: Grades, b: Grades) -> tuple[np.ndarray, np.ndarray]:
    """[S, Q] float64 each, over the same questions."""
    first_SQ, second_SQ = _table(a), _table(b)
    if first_SQ.shape[1] != second_SQ.shape[1]:
        raise ValueError(f"{first_SQ.shape[1]} and {second_SQ.shape[1]} questions: a paired test needs the same ones")
    return first_SQ, second_SQ


def _error(*sources: np.ndarray) -> tuple[float, float]:
    """The standard error of a mean, and its degrees of freedom. `sources`: of each source of chance (questions, a
    method's seeds) what was drawn, whose own mean adds to it; one draw tells nothing of chance."""
    from scipy.special import stdtridf

    parts = [(float(drawn.var(ddof=1)) / len(drawn), len(drawn) - 1) for drawn in sources if len(drawn) > 1]
    total = sum(part for part, _ in parts)
    if total and len(parts) == 2:
        # Cochran and Cox: those by Welch and Satterthwaite are too many where one of two sources is a few seeds.
        reach = sum(part * _quantile(free) for part, free in parts) / total
        return math.sqrt(total), float(stdtridf((1 + CONFIDENCE) / 2, reach))
    return math.sqrt(total), total**2 / sum(part**2 / free for part, free in parts) if total else math.inf


def _quantile(free: float) -> float:
    """Of Student's t: how many standard errors a 95% interval reaches to either side."""
    from scipy.special import stdtrit

    return float(stdtrit(min(free, 1e9), (1 + CONFIDENCE) / 2))
