"""Confidence intervals and significance tests, for per-row numbers and for methods trained with one or more seeds.

A method has one list of grades (0 or 1, or any score in [0, 1]) per seed, on the same questions in the same order. The
question is the sampling unit, so a question that was answered several times gets the mean of its samples. Both
questions and seeds add to a mean's standard error, and Student's t accounts for how poorly two or three seeds estimate
their variance. With one seed, intervals cover only the variance between questions.

In simulations the false positive rate is at most about 6%, also against a model without seeds, such as the base. If one
method's seeds vary far more than the other's, it is up to 12% with two seeds and 8% with three. If accuracy varies by 2
points between seeds, two seeds miss three in ten differences of 25 points to the base, and three seeds miss none.

Shapes: S seeds, Q questions.
"""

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
    """A measured mean, such as an accuracy, with the ends of its 95% confidence interval or of its range."""

    mean: float
    low: float | None
    high: float | None
    """The ends of the interval, or None if its width cannot be estimated."""


@dataclass(frozen=True)
class Paired:
    """The result of a paired significance test between two methods that were graded on the same questions."""

    difference: Estimate
    """Mean of a - b with its interval."""
    p: float
    """Two-sided: McNemar's exact test for one seed each of right and wrong answers, else a t test."""
    only_a: int
    """Questions that a alone got right in more than half of its seeds or samples; `only_b` likewise."""
    only_b: int
    p_models: float | None
    """The p value for these particular models, with the questions as the only source of chance; None for one seed each.
    In contrast, `p` compares the methods, which two seeds seldom settle."""


def estimate(grades: Grades) -> Estimate:
    """Returns the mean over seeds and questions with Wilson's interval, which also holds near 0 and 1.

    The interval uses the effective sample size: the number of independent answers with the same standard error. Raises
    `ValueError` if the seeds have different numbers of questions, or no questions.

    Example:
        >>> found = estimate([[1] * 8 + [0] * 2])
        >>> f"{found.mean:.0%} ({found.low:.0%} to {found.high:.0%})"
        '80% (49% to 94%)'
    """
    table_SQ = _table(grades)
    mean = float(table_SQ.mean())
    error, free = _error(table_SQ.mean(0), table_SQ.mean(1))
    # A few questions may have identical scores by chance. Treat them as that many binary grades, not as zero variance.
    alike = error < 1e-9 or (np.isin(table_SQ, (0.0, 1.0)).all() and (table_SQ == table_SQ[0]).all())
    if alike:
        return Estimate(mean, *wilson(mean, table_SQ.shape[1]))
    return Estimate(mean, *wilson(mean, mean * (1 - mean) / error**2, free))


def estimate_of(values: Sequence[float]) -> Estimate:
    """Returns the mean, minimum and maximum of a metric that was measured once per training seed.

    For a single value, the minimum and maximum are None.
    """
    return Estimate(fmean(values), *((min(values), max(values)) if len(values) > 1 else (None, None)))


def mean_of(values: Sequence[float]) -> Estimate:
    """Returns the mean of independent numbers, such as one per row, with Student's interval.

    There is no interval for a single number, or if a number is infinite.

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
    """Runs a paired significance test on two methods' grades, each of shape [seeds, questions].

    With `both_trained`, a method with one seed borrows the other's seed variance. Leave it off for the base, which has
    no seed variance. Raises `ValueError` if the numbers of questions differ.

    Example:
        >>> found = paired([[1, 1, 1, 1, 1, 1, 1, 0]], [[1, 0, 0, 0, 0, 0, 0, 0]])  # one seed each, eight questions
        >>> found.difference.mean, found.only_a, found.only_b, found.p
        (0.75, 6, 0, 0.03125)
    """
    first_SQ, second_SQ = _tables(a, b)
    wins = first_SQ.mean(0) > 0.5, second_SQ.mean(0) > 0.5
    only_a, only_b = int((wins[0] & ~wins[1]).sum()), int((wins[1] & ~wins[0]).sum())
    # Means of equal scores over different numbers of seeds may differ in their last bit.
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
    """Returns the mean of the grades `a` divided by that of `b`, with a confidence interval computed on the log scale.

    There is no interval if the ratio is 0 or could be over ten times as high. Raises `ValueError` if b's mean is 0 or
    the numbers of questions differ.
    """
    first_SQ, second_SQ = _tables(a, b)
    if not second_SQ.any():
        raise ValueError("a ratio to a mean of 0")
    share = float(first_SQ.mean() / second_SQ.mean())
    if not share:
        return Estimate(share, None, None)
    second_SQ = share * second_SQ  # With equal means, the difference's relative error is the ratio's.
    error, free = _error(first_SQ.mean(0) - second_SQ.mean(0), first_SQ.mean(1), second_SQ.mean(1))
    reach = _quantile(free) * error / float(first_SQ.mean())
    if reach > math.log(10):
        return Estimate(share, None, None)
    return Estimate(share, share / math.exp(reach), share * math.exp(reach))


def on_base(own: Grades, base: Grades) -> dict[str, Any]:
    """Compares a model's grades with the base's, in the format of `eval.json` and `compare.json` (`docs/files.md`).

    Both hold one grade per seed and question. The base is the model before fine-tuning.

    Pass an empty `base` if the base was not measured or `own` is the base. Returns the ratio of the means with its
    interval (`retention`, `retention_low`, `retention_high`) and the paired test (`on_base`). A value that cannot be
    computed is None.
    """
    kept = ratio(own, base) if base and np.any(base) else None
    return {
        "retention": kept and kept.mean,
        "retention_low": kept and kept.low,
        "retention_high": kept and kept.high,
        "on_base": asdict(paired(own, base)) if base else None,
    }


def describe_retention(score: Mapping[str, Any]) -> str:
    """Formats a tuned model's score relative to the base model's, with its interval: `97% [90% to 104%]`.

    `score` holds `retention`, `retention_low` and `retention_high`. A missing or zero-width interval is omitted.
    """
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
    """Returns Wilson's 95% interval for a share of `n` trials. It has zero width if `n` is 0.

    `free` is the degrees of freedom of the standard error.
    """
    if n <= 0:
        return share, share
    t = _quantile(free)
    middle, scale = share + t**2 / (2 * n), 1 + t**2 / n
    width = t * math.sqrt(share * (1 - share) / n + (t / (2 * n)) ** 2)
    # Rounding must not leave the share itself outside.
    return max(0.0, min(share, (middle - width) / scale)), min(1.0, max(share, (middle + width) / scale))


def _t_test(difference_Q: np.ndarray, error: float, free: float) -> float:
    """Returns the two-sided p value of the mean difference, given its standard error and degrees of freedom."""
    from scipy.special import stdtr  # Every process of a run imports this module, and would load scipy.

    mean = float(difference_Q.mean())
    p = float(2 * stdtr(free, -abs(mean) / error)) if error else float(mean == 0)
    # A few differences may be identical by chance, so p is never below the smallest p of a sign test.
    return max(p, mcnemar(len(difference_Q), 0))


def _table(grades: Grades) -> np.ndarray:
    """Converts per-seed lists of question scores to a float64 array [seeds, questions].

    Raises `ValueError` if the lists are empty or differ in length.
    """
    lengths = {len(one) for one in grades}
    if len(lengths) != 1 or 0 in lengths:
        raise ValueError(f"seeds over {sorted(lengths)} questions: each must have the same ones, and at least one")
    return np.asarray(grades, dtype=np.float64)


def _tables(a: Grades, b: Grades) -> tuple[np.ndarray, np.ndarray]:
    """Converts two methods' scores to float64 arrays [seeds, questions] for a paired test.

    Raises `ValueError` if their numbers of questions differ.
    """
    first_SQ, second_SQ = _table(a), _table(b)
    if first_SQ.shape[1] != second_SQ.shape[1]:
        raise ValueError(f"{first_SQ.shape[1]} and {second_SQ.shape[1]} questions: a paired test needs the same ones")
    return first_SQ, second_SQ


def _error(*sources: np.ndarray) -> tuple[float, float]:
    """Returns the standard error of a mean and its degrees of freedom.

    Each source holds the samples of one source of variance, such as the questions or a method's seeds. A source with a
    single sample is ignored, since its variance is unknown.
    """
    from scipy.special import stdtridf

    parts = [(float(drawn.var(ddof=1)) / len(drawn), len(drawn) - 1) for drawn in sources if len(drawn) > 1]
    total = sum(part for part, _ in parts)
    if total and len(parts) == 2:
        # Use Cochran-Cox, since Welch-Satterthwaite gives too many degrees of freedom if one source is a few seeds.
        reach = sum(part * _quantile(free) for part, free in parts) / total
        return math.sqrt(total), float(stdtridf((1 + CONFIDENCE) / 2, reach))
    return math.sqrt(total), total**2 / sum(part**2 / free for part, free in parts) if total else math.inf


def _quantile(free: float) -> float:
    """Returns the half-width of a 95% interval in standard errors, by Student's t with `free` degrees of freedom."""
    from scipy.special import stdtrit

    return float(stdtrit(min(free, 1e9), (1 + CONFIDENCE) / 2))
