"""Which keys a config has no use for, because the part that reads them is off.

A resumed run may change them, the grid of a comparison does not train them twice, and whoever sets one is told.
"""

from dataclasses import replace

from raft_ray.config import Balance, Config, ShowReference, Target, Teaches
from raft_ray.config.keys import keys


def unused(config: Config) -> dict[str, str]:
    """Maps each key that affects neither model nor evaluation to the setting that would activate it.

    Changing these keys never changes the set of unused keys. A key's longest matching prefix in `_parts` decides.
    """
    parts = {start: None if used else needs for used, needs, starts in _parts(config) for start in starts.split()}
    found = {key: parts.get(max(filter(key.startswith, parts), key=len, default="")) for key in keys()}
    return {key: needs for key, needs in found.items() if needs}


def unread(config: Config) -> dict[str, str]:
    """Maps each config key that has no effect at all to the setting that would activate it.

    Such a key affects neither the model nor its scores, nor anything else such as an evaluation's resources.
    """
    # `raft-ray refine` refines whatever is trained on; commands that do not have turned stage 1 off.
    config = replace(config, distill=replace(config.distill, target=Target.fused))
    resources = ("num_cpus", "num_gpus", "threads", "timeout", "max_restarts", "max_failures")
    elsewhere = {f"{role}.{name}" for role in ("rollout", "teacher") for name in resources}
    elsewhere |= {f"rollout.{name}" for name in ("tensor_parallel", "kv_cache_gib", "gpu_memory_utilization")}
    elsewhere |= {"rollout.vllm", "teacher.tokens", "refine.models", "refine.entailment_model"}
    if config.refine.enabled and config.refine.gap:
        elsewhere |= {"teacher.actors", "teacher.path", "teacher.template", "teacher.on_long_reference"}
    if config.plan.needs_teacher:  # Teachers score given trajectories that far ahead.
        elsewhere.add("sync.max_staleness")
    return {key: needs for key, needs in unused(config).items() if key not in elsewhere}


def _parts(config: Config) -> list[tuple[bool, str, str]]:
    """Returns `(is enabled, how to enable it, its key prefixes)` for each feature of a run."""
    distill, asked = config.distill, config.eval
    refines = config.refine.enabled and config.target is not Target.gold
    method_has_kl, uses_kl = distill.method.spec.samples, config.plan.uses_distillation
    rehearses, ema = distill.rehearsal.rows > 0, uses_kl and distill.balance is Balance.ema
    writes_prompts = config.writes_questions
    stage1 = "stage 1 (refine.enabled=true), which methods that train on gold answers do not have"
    teacher, sampling = "a teacher, as with distill.method=raft", "rollouts, as with distill.method=raft"
    of_rows = "rollouts of the training rows, as with distill.method=raft"
    if method_has_kl and not uses_kl:
        teacher = sampling = of_rows = "distill.fixed_lambda above 0"
    return [
        (config.target is not Target.gold, stage1, "refine.enabled"),
        (refines, stage1, "refine."),
        (refines or writes_prompts, stage1, "refine.embedder"),
        (refines or writes_prompts or config.keeps_answers, stage1, "refine.batch"),
        (
            refines and config.refine.fuser != "none",
            "stage 1 with fusion (refine.fuser=self)" if refines else stage1,
            "refine.fuse_ refine.judge refine.candidate refine.rounds refine.stop_score",
        ),
        (refines and config.refine.by_kind, "refine.by_kind=true" if refines else stage1, "refine.fallback_model"),
        (refines and config.refine.solve, "refine.solve=true" if refines else stage1, "refine.solve_ refine.grader"),
        (config.plan.uses_engines, sampling, "rollout. sync."),
        (config.plan.needs_rollouts, sampling, "rollout.top_p rollout.batch_rows sync.max_staleness sync.in_flight"),
        (config.plan.needs_rollouts or config.keeps_answers, sampling, "rollout.temperature"),
        (uses_kl, of_rows, "rollout.max_new_tokens distill.divergence distill.tail_bucket"),
        (config.plan.needs_teacher, teacher, "teacher. distill.temperature distill.top_k"),
        (
            config.plan.shows_reference,
            "a teacher that reads the answer (distill.method=raft)",
            "teacher.template teacher.on_long_reference teacher.reference teacher.mask_give_aways",
        ),
        (
            config.plan.shows_reference and config.teacher.reference in (ShowReference.turn, ShowReference.auto),
            "distill.method=raft with teacher.reference=turn or auto",
            "teacher.reference_turns",
        ),
        (method_has_kl, teacher, "distill.balance"),
        (method_has_kl or rehearses, teacher, "distill.off_policy"),
        (
            method_has_kl and distill.balance is Balance.fixed,
            f"distill.balance=fixed and {teacher}",
            "distill.fixed_lambda",
        ),
        (ema, f"distill.balance=ema and {teacher}", "distill.ema_beta distill.max_lambda distill.ema_lag"),
        (True, "", "distill.rehearsal.rows distill.neighbours.rows"),
        (distill.neighbours.rows > 0, "distill.neighbours.rows above 0", "distill.neighbours."),
        (distill.rewordings > 0, "distill.rewordings above 0", "distill.reworder"),
        (distill.pool.rows > 0, "distill.pool.rows above 0", "distill.pool.count distill.pool.weight distill.refusal"),
        (rehearses, "rehearsal, as with distill.rehearsal.rows=4", "distill.rehearsal."),
        (rehearses and not config.uses_replay, "rehearsal that a teacher scores", "distill.rehearsal.max_drift"),
        (config.reads_prompts, "rehearsal on distill.rehearsal.prompts", "distill.rehearsal.split"),
        (config.run.earlier is not None, "--from RUN", "distill.earlier_rows"),
        (asked.every > 0, "eval.every", "eval.validation eval.best_by"),
        (config.data.teaches is not Teaches.auto, "data.teaches=knowledge or skill", "eval.table_rows"),
        (config.has_test, "data.test", "eval.domain_rows"),
        (asked.ifeval_rows != 0, "eval.ifeval_rows above 0", "eval.ifeval_samples"),
        (bool(asked.tasks), "eval.tasks", "eval.task_"),
        (asked.open is not None, "eval.open", "eval.open_"),
        (bool(asked.judges), "eval.judges", "eval.judge_"),
    ]
