"""Words for the time that a run still needs, and for the keys that shorten it."""

from raft_ray.config import Config, ShowReference

LONG_SECONDS = 3600
"""A run that needs longer than this is told how to take less."""


def rough_time(seconds: float) -> str:
    """Returns a duration in words, no more precisely than an estimate deserves.

    Example:
        >>> [rough_time(seconds) for seconds in (20, 420, 1990, 9000, 400_000)]
        ['a minute', '7 minutes', '35 minutes', '2.5 hours', '5 days']
    """
    minutes = round(seconds / 60)
    if minutes < 2:
        return "a minute"
    if minutes < 90:
        return f"{minutes if minutes < 20 else 5 * round(minutes / 5)} minutes"
    return f"{round(minutes / 30) / 2:g} hours" if minutes < 48 * 60 else f"{round(minutes / (24 * 60))} days"


def forecast(config: Config, step: int, steps: int, seconds_left: float) -> list[str]:
    """Returns the lines that say how long a training still takes, given the `seconds_left` of the steps from `step` on.

    A run that is long together with its baselines also gets the keys that shorten it.
    """
    lines = [f"The remaining {steps - step:,} steps take about {rough_time(seconds_left)}"]
    if baselines := config.run.baselines:
        lines[0] += f", and the training of {' and '.join(baselines)} follows"
    if seconds_left * (1 + len(baselines)) > LONG_SECONDS:
        lines.append(_shortening_keys(config, steps))
    return lines


def _shortening_keys(config: Config, steps: int) -> str:
    """Returns a sentence that names the settings that would shorten this run, which has `steps` steps."""
    epochs = config.learner.epochs
    counts_epochs = epochs > 1 and config.learner.max_steps is None
    halving = f"learner.epochs={epochs // 2}" if counts_epochs else f"learner.max_steps={max(1, steps // 2)}"
    keys = [f"{halving} halves the training"]
    if config.refine.enabled:
        keys.append("distill.target=gold leaves stage 1 out")
    if config.distill.rewordings > 2 and config.teacher.reference is not ShowReference.context:
        keys.append("distill.rewordings=2 writes fewer questions")
    if config.eval.enabled and config.eval.ifeval_rows != 0:
        keys.append("eval.ifeval_rows=0 shortens the evaluation")
    if config.run.baselines:
        keys.append('"run.baselines=[]" trains no baseline')
    return f"For a shorter run, {'; '.join(keys)}"
