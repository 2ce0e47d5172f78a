"""Chooses how a run measures what it learned: questions from its own table, and the validation of a skill."""

import math
from dataclasses import replace

from raft_ray.config import BestBy, Config, Keep, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.planning.workload import InputProfile

MAX_QUESTIONS = 100
"""The most rows that are asked. Half as many are asked if answers have more than `LONG_TOKENS` tokens."""
LONG_TOKENS = 64
TEST_SHARE = 0.15
MIN_TESTED_CHATS = 7
"""A smaller table would give more than `TEST_SHARE` of its chats to a single test question."""
VALIDATION_SHARE = 0.1
MIN_VALIDATION_ROWS = 4
MAX_VALIDATION_ROWS = 64
MIN_VALIDATED_CHATS = 20
"""A smaller table cannot spare rows for validation."""
MIN_ACCURACY_ROWS = 16
VALIDATIONS = 4


def choose_held_out(chooser: Chooser, profile: InputProfile) -> InputProfile:
    """Proposes the numbers of test and validation rows, and returns the profile of the rows that are left to train."""
    config = chooser.config
    if not profile.rows:
        return profile
    if config.data.test is None and config.eval.enabled and not config.eval.needs_choices:
        _choose_questions(chooser, profile)
    if profile.teaches is not Teaches.skill:
        return profile
    if _validates(config, profile):
        rows = min(MAX_VALIDATION_ROWS, max(MIN_VALIDATION_ROWS, int(VALIDATION_SHARE * profile.rows)))
        values: dict[str, object] = {"eval.keep": Keep.best, "eval.best_by": _validation_measure(config, profile, rows)}
        if values["eval.best_by"] is BestBy.accuracy:
            values["eval.validation_ifeval_rows"] = 0
        if config.eval.validation is None:
            values["eval.validation_rows"] = rows
        chooser.propose(values, "Separate validation rows choose the best weights")
        # The memory plan must know of the validation before the number of steps is known.
        config.eval.every = 1
    held = config.eval.table_rows
    if config.eval.every and config.eval.validation is None:
        held += config.eval.validation_rows
    left = max(profile.rows - held, math.ceil(profile.rows / 4))
    return replace(profile, rows=left, later_turns=profile.later_turns * left // profile.rows)


def choose_validation_steps(chooser: Chooser, steps: int) -> None:
    """Spreads the validations evenly over a training of `steps` steps, if `choose_held_out` has turned them on."""
    if chooser.config.eval.every:
        chooser.propose({"eval.every": math.ceil(steps / VALIDATIONS)}, "Each quarter of the training is validated")


def _choose_questions(chooser: Chooser, profile: InputProfile) -> None:
    most = MAX_QUESTIONS // 2 if profile.train.usual_answer > LONG_TOKENS else MAX_QUESTIONS
    if profile.teaches is Teaches.knowledge:
        rows = profile.rows
        reason = "Without data.test, trained rows are asked in new wordings and as written"
    elif profile.distinct_chats >= MIN_TESTED_CHATS:
        rows = round(TEST_SHARE * profile.rows)
        reason = "Without data.test, rows are held out of the training as test questions"
    else:
        rows = 0
        reason = "Too few rows to hold any out, so only data.test can measure the skill"
    chooser.propose({"eval.table_rows": min(most, rows)}, reason)


def _validation_measure(config: Config, profile: InputProfile, rows: int) -> BestBy:
    """Returns the domain's own measure, unless a test has choices or `rows` are too few to tell accuracies apart."""
    # The loss on a gold answer would prefer the weights that have lost the model's own words, or its working.
    trains_own_words = config.refine.solve or profile.is_refined or profile.is_domain_set
    if "eval.validation_rows" not in config.run.auto:
        rows = config.eval.validation_rows
    has_enough = config.eval.validation is not None or rows >= MIN_ACCURACY_ROWS
    return BestBy.accuracy if (trains_own_words or has_enough) and not profile.has_choices else BestBy.loss


def _validates(config: Config, profile: InputProfile) -> bool:
    has_rows = config.eval.validation is not None or profile.distinct_chats >= MIN_VALIDATED_CHATS
    return has_rows and "eval.every" in config.run.auto
