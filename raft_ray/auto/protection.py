"""Chooses what keeps the original model's facts and manner: rehearsal, neighbours, damping and the brake."""

import math

from raft_ray import models
from raft_ray.config import LearnerConfig, Method, RehearsalKind, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.planning.workload import InputProfile

MIN_RANK, MAX_RANK = 512, 1024
RANK_STEP = 256
NEIGHBOUR_ROWS = 8
NEIGHBOUR_WEIGHT = 1.2
NEIGHBOUR_FRONT_LOAD = 0.7
FACT_NEIGHBOURS = 192
SKILL_NEIGHBOUR_ROWS = 3
OTHER_PRODUCT_NEIGHBOURS = 64
NEIGHBOURS_PER_ADDED_ROW = 2
MIN_ADDED_NEIGHBOURS = 32
"""A run that continues another rehearses that run's neighbours too, so few added rows need few new ones."""
SHORT_TOKENS = 16
"""Beside longer answers the weights fall in proportion, since each token has a smaller share of the cross-entropy."""
MIN_WEIGHT_SHARE = 0.25
POOL_WEIGHT_SHARE = 0.8
"""The pool puts all its weight on the first tokens, however long the answers are. Beside a lighter pool the share
falls less than in proportion, since the table's own first tokens then count too."""
LONG_TOKENS = 128
MAX_DRIFT = 0.1
SOLUTION_RANK = 16


def choose_protection(chooser: Chooser, profile: InputProfile) -> None:
    """Chooses the settings that keep the model from forgetting what it knew.

    It prefers to restrict the directions of weight updates (`distill.damping`), and to rehearse related questions and
    stored answers. Where damping cannot work, it rehearses more general prompts.

    Solutions of problems are not damped. A damped update changes the table's own kind of text the most, and there that
    is the arithmetic which the model must keep. They train a LoRA adapter instead, with or without rehearsal.
    """
    config, distill = chooser.config, chooser.config.distill
    if not profile.rows:
        return
    trains_solutions = (config.refine.solve or profile.lacks_answers) and not distill.damping.rank
    if trains_solutions and not models.split(profile.folder)[1]:
        chooser.propose({"learner.lora.rank": SOLUTION_RANK}, "Solutions train an adapter, and are not damped")
    if not (distill.rehearsal.rows or "distill.rehearsal.rows" in config.run.auto):
        return
    if not trains_solutions:
        _choose_damping(chooser, profile)
    share = min(1.0, max(MIN_WEIGHT_SHARE, SHORT_TOKENS / max(1, profile.train.usual_answer)))
    if distill.pool.rows:
        share = max(share, POOL_WEIGHT_SHARE * distill.pool.weight**0.5)
    if distill.damping.rank:
        _choose_for_damping(chooser, profile, share)
    else:
        chooser.propose({"distill.rehearsal.rows": 4}, "General prompts are rehearsed")
        samples_for_itself = config.plan.uses_distillation and not config.names_teacher
        if _has_teacher(config.distill.method) and not (samples_for_itself or config.model.thinking):
            chooser.propose({"distill.rehearsal.kind": RehearsalKind.replay_kl}, "Their answers are written once")
    if config.plan.needs_teacher:
        chooser.propose({"distill.rehearsal.max_drift": MAX_DRIFT}, "The steps shrink if rehearsed rows move too far")
    if not config.model.thinking:
        values = {"distill.neighbours.rows": NEIGHBOUR_ROWS, "distill.neighbours.front_load": NEIGHBOUR_FRONT_LOAD}
        if profile.teaches is Teaches.skill:
            values = {"distill.neighbours.rows": SKILL_NEIGHBOUR_ROWS, "distill.neighbours.count": 0}
        elif distill.pool.rows:
            values["distill.neighbours.count"] = OTHER_PRODUCT_NEIGHBOURS
        elif config.run.earlier:
            wanted = max(MIN_ADDED_NEIGHBOURS, NEIGHBOURS_PER_ADDED_ROW * profile.rows)
            values["distill.neighbours.count"] = min(distill.neighbours.count, wanted)
        else:
            values["distill.neighbours.count"] = FACT_NEIGHBOURS
        chooser.propose(values, "Questions that the table does not answer keep their answers")
    if distill.neighbours.rows:
        weight = round(share if profile.teaches is Teaches.skill else NEIGHBOUR_WEIGHT * share, 2)
        chooser.propose({"distill.neighbours.weight": weight}, "They are weighted to balance answers of this length")


def has_long_answers(profile: InputProfile) -> bool:
    """Returns whether a table to be memorised has answers so long that the usual rank and epochs would stall."""
    return profile.teaches is Teaches.knowledge and profile.train.usual_answer > LONG_TOKENS


def damping_rank(memorised_rows: int, width: int) -> int:
    """Returns the number of trained directions in a layer with `width` inputs: about one for each memorised row.

    Half of a layer's directions always stay untouched.

    Example:
        >>> [damping_rank(rows, 2048) for rows in (200, 600, 2000)], damping_rank(2000, 1536)
        ([512, 768, 1024], 768)
    """
    return min(max(MIN_RANK, RANK_STEP * math.ceil(memorised_rows / RANK_STEP)), MAX_RANK, width // 2)


def _choose_damping(chooser: Chooser, profile: InputProfile) -> None:
    if obstacle := _damping_obstacle(chooser.config.learner, profile):
        reason = f"Updates are not damped, so more facts may be lost ({obstacle})"
        return chooser.propose({"distill.damping.rank": 0}, reason, matters=True)
    memorised = profile.rows if profile.teaches is Teaches.knowledge else 0
    rank = damping_rank(MAX_RANK if has_long_answers(profile) else memorised, profile.mlp_width)
    chooser.propose({"distill.damping.rank": rank}, "Updates avoid the directions that other text uses")


def _choose_for_damping(chooser: Chooser, profile: InputProfile, share: float) -> None:
    config = chooser.config
    values: dict[str, object] = {
        "distill.rehearsal.rows": 1,
        "distill.rehearsal.weight": round(share, 2),
        "learner.beta2": 0.95,
    }
    if _has_teacher(config.distill.method) and not config.model.thinking:  # Stored answers lack the thinking.
        values["distill.rehearsal.kind"] = RehearsalKind.replay_kl
    if config.learner.lora.rank and profile.mlp_outputs:
        values["learner.lora.target_modules"] = list(profile.mlp_outputs)
    chooser.propose(values, "Damped updates need little rehearsal")


def _has_teacher(method: Method) -> bool:
    """Returns whether the method was asked for with a teacher, even if it has since been left without stage 2."""
    return Method(method.key).spec.samples


def _damping_obstacle(config: LearnerConfig, profile: InputProfile) -> str | None:
    if not profile.mlp_width:
        return "the model has no dense MLPs"
    if config.lora.dora:
        return "DoRA is trained"
    return "the model has an adapter already" if models.split(profile.folder)[1] else None


def choose_first_base(chooser: Chooser) -> None:
    """Makes the first run's base the teacher of a run that continues others, so that lost facts can be regained.

    It follows the placement, since learners that are their own teacher have only the earlier model's weights.
    """
    config = chooser.config
    if config.run.earlier and config.eval.base and config.plan.uses_teachers:
        chooser.propose({"teacher.path": config.eval.base}, "The student is held to the first run's base")
