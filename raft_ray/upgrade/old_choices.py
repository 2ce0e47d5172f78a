"""Choices that the preset `auto` no longer makes, for programs that call them."""

from __future__ import annotations

from raft_ray.config import DomainMetric, Target, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.data.answer_kinds import AnswerKind
from raft_ray.planning.workload import InputProfile


def choose_openings(chooser: Chooser, profile: InputProfile) -> None:
    """Turns on `distill.openings` for terse factual answers, so that they follow the model's own opening words.

    It stays off if the user's settings or test questions call for bare answers.
    """
    config = chooser.config
    keeps_bare = "distill.target" not in config.run.auto or config.eval.domain_metric is DomainMetric.exact
    is_terse = (
        profile.teaches is not Teaches.skill and profile.kind is AnswerKind.facts and config.target is Target.gold
    )
    if is_terse and config.distill.rewordings and not (keeps_bare or profile.has_choices or config.model.thinking):
        chooser.propose({"distill.openings": True}, "Terse answers follow the model's own opening words")
