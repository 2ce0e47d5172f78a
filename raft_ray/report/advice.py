"""Names the likely causes, and the settings to try, where a run lost facts or learned little."""

from statistics import fmean

from raft_ray.evaluate.comparison import BASE, REFERENCE
from raft_ray.evaluate.measures import TEXT_MEASURES, Shown, measures_in
from raft_ray.report.earlier_answers import earlier_advice
from raft_ray.report.inputs import Run, at
from raft_ray.report.unanswered import answering_advice
from raft_ray.report.verdict import FAR_BEHIND, clearly_misses_aim
from raft_ray.report.words import format_number, format_percent, format_result

LITTLE_GAIN = 0.5
"""A run learned little if it removed less than this share of the base's errors."""
LITTLE_TEXT_GAIN = 0.1
"""The same share for a score such as chrF, on which even a right response stays far below 100%."""
FITTED_LOSS = 0.15
"""The cross-entropy, in nats per token, below which the training rows count as learned."""
STILL_FALLING = 0.9
"""A loss is still falling if its mean over the last fifth of the steps is below this share of the fifth before."""
TREND_STEPS = 20
"""Each step has other rows, so fewer losses than this are mostly noise."""
MANY_CUT = 0.2
LOW_MASS = 0.8


def advise(run: Run) -> list[str]:
    """Returns one sentence per likely cause of a poor training result, for the report's "What to try".

    The list is empty unless the run's main method forgot known facts or earlier rows, learned little, is no better
    than search, or declines too seldom or too often.
    """
    if at(run.evaluation.get(run.main), "weights_of") == 0:
        return [
            "Every validated step was worse than the original model; try a lower learner.lr, or answers that show "
            "their working. With eval.keep=last the trained weights are kept in any case."
        ]
    lost = _lost_facts(run)
    causes = [lost, earlier_advice(run.evaluation.get(run.main))]
    if _learned_little(run):
        causes += [run.reference.warning() if run.reference else None, _cut_answers(run), _low_mass(run)]
        if not lost:  # Training longer or at a higher rate would lose more facts.
            causes.append(_fit(run))
    if run.main != BASE:
        causes += answering_advice(run.evaluation.get(run.main), run.setting("distill.refusal"))
    return [cause for cause in causes if cause]


def _lost_facts(run: Run) -> str | None:
    block = run.evaluation.get(run.main)
    shortfalls = [
        f"{measure.label} {format_result(measure, block, brief=True)}, aim {format_percent(measure.aim)}"
        for measure in measures_in(Shown.VERDICT)
        if clearly_misses_aim(measure, block)
    ]
    if not shortfalls:
        return None
    if run.main in run.metrics and run.setting("distill.damping.rank") and run.setting("distill.neighbours.rows"):
        fix = "a lower learner.lr, more distill.neighbours.rows"
    else:
        fix = "the preset auto, which protects facts with distill.damping.rank (0 is off) and distill.neighbours.rows"
    return f"The model lost facts that the base knew ({'; '.join(shortfalls)}); try {fix}, or fewer learner.epochs."


def _learned_little(run: Run) -> bool:
    text = next((measure for measure in TEXT_MEASURES if measure.part(run.evaluation.get(run.main))), None)
    path = text.path if text else "domain.accuracy"
    little = LITTLE_TEXT_GAIN if text else LITTLE_GAIN
    own, base, rival = (at(run.evaluation.get(name), path) for name in (run.main, BASE, REFERENCE))
    if own is None or base is None or run.main not in run.metrics:
        return False
    return bool(own - base < little * (1 - base) or (rival is not None and rival - own >= FAR_BEHIND))


def _series(run: Run, key: str) -> list[float]:
    return [step[key] for step in run.metrics[run.main] if step.get(key) is not None]


def _doubled(run: Run, key: str) -> str:
    value = run.setting(key)
    return f"{key}={2 * value:g}" if isinstance(value, int | float) else f"a higher {key}"


def _fit(run: Run) -> str | None:
    has_answers = any(_series(run, "sft_loss"))  # Prompts without answers have a cross-entropy of 0.
    name, losses = ("cross-entropy", _series(run, "sft_loss")) if has_answers else ("KL", _series(run, "kl_loss"))
    if len(losses) < 2:
        return None
    fifth = max(1, len(losses) // 5)
    before, last = fmean(losses[-2 * fifth : -fifth]), fmean(losses[-fifth:])
    loss, is_fitted = format_number(last, 2), has_answers and last < FITTED_LOSS
    chosen = at(run.evaluation[run.main], "weights_of") or len(losses)
    if has_answers and run.setting("data.teaches") == "skill" and (is_fitted or chosen < len(losses)):
        return (
            f"More training would only memorise the rows (cross-entropy {loss}); add more varied rows, or set "
            "data.teaches=knowledge if their answers cannot be worked out from the questions."
        )
    if is_fitted:
        return (
            f"The training rows are learned (cross-entropy {loss}), but little of that reaches the test questions; "
            "check that the rows contain what the test asks for, and add rows that ask for it in other words."
        )
    key = "learner.max_steps" if run.setting("learner.max_steps") == len(losses) else "learner.epochs"
    if len(losses) < TREND_STEPS:
        return f"The {name} is {loss} after {len(losses)} steps, too few to show a trend; try {_doubled(run, key)}."
    if last < STILL_FALLING * before:
        return (
            f"The {name} was still falling at the end ({format_number(before, 2)} to {loss}); try {_doubled(run, key)}."
        )
    if last > fmean(losses[:fifth]):
        return f"The {name} rose to {loss}; try a lower learner.lr."
    return f"The {name} levelled off at {loss}, so the rows are not learned; try {_doubled(run, 'learner.lr')}."


def _cut_answers(run: Run) -> str | None:
    share = at(run.evaluation[run.main], "truncated.domain") or 0
    if share < MANY_CUT or at(run.evaluation[run.main], "domain.metric") in ("choice", "letter"):
        return None
    fix = _doubled(run, "eval.domain_max_new_tokens")
    return f"The token limit cut off {format_percent(share)} of the answers to test questions; try {fix}."


def _low_mass(run: Run) -> str | None:
    masses = _series(run, "student_mass")
    if not masses or (mass := fmean(masses[len(masses) // 2 :])) >= LOW_MASS:
        return None
    has_bucket = run.setting("distill.tail_bucket")
    fix = f"{'' if has_bucket else 'distill.tail_bucket=true or '}{_doubled(run, 'distill.top_k')}"
    return (
        f"Only {format_percent(mass)} of the student's probability lies on the teacher's top tokens (student_mass), "
        f"and the KL does not tell the other tokens apart; try {fix}."
    )
