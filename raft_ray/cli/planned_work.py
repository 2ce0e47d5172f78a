"""Counts the GPUs, the steps and the written texts of a run before it starts, for `doctor` and `show-config`."""

from raft_ray.checks import needs_stage1
from raft_ray.config import Config, Response, settings
from raft_ray.data import RowTable
from raft_ray.data.run_tables import RunTables
from raft_ray.distill.order import RowOrder
from raft_ray.errors import ConfigError, RaftError
from raft_ray.evaluate.table_questions import split_table
from raft_ray.evaluate.validation import validation_rows
from raft_ray.planning.resources import gpus_needed, stages
from raft_ray.system.machine import Machine


def needed_gpus(config: Config) -> int:
    """Returns the most GPUs that any stage of a run uses at once."""
    return max(map(gpus_needed, stages(config)))


def check_gpu_count(config: Config, machine: Machine) -> None:
    """Raises `ConfigError` if a run needs more GPUs than a described machine has."""
    if (needed := needed_gpus(config)) > len(machine.gpus):
        raise ConfigError(
            f"--gpus: the run needs {needed} GPU{'s' * (needed > 1)}, and the machine has {len(machine.gpus)}; lower "
            "rollout.actors, teacher.actors or learner.num_workers, or take the preset raft, which fits itself"
        )


def work_lines(config: Config, tables: RunTables) -> list[str]:
    """Returns lines with the GPUs of a run, and with the steps and the texts of its own method.

    Args:
        config: the run's config, with the keys of `run.auto` chosen.
        tables: the tables that were read for those choices.
    """
    gpus = needed_gpus(config)
    lines = [f"The run needs {gpus} GPU{'s' * (gpus > 1)}"] if gpus else []
    if settings.MISSING in config.data.sources:
        return [*lines, "Set data.train to see the steps and the texts to write"]
    try:
        rows = _trained_rows(config, tables)
    except RaftError as error:
        return [*lines, f"The steps cannot be counted: {error}"]
    learner = config.learner
    chats = len(rows.chat_starts(config.data))
    steps = RowOrder(chats, learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps).steps
    most = "up to " if learner.learned_at or config.eval.patience else ""
    trained = min(len(rows) * learner.epochs, steps * learner.global_batch_size * len(rows) // chats)
    share = f"{trained:,} of " if trained < len(rows) else ""
    lines.append(f"The run trains {share}{len(rows):,} rows in {most}{steps:,} steps")
    texts = {name: count for name, count in _texts(config, rows, steps, trained).items() if count}
    if not texts:
        return [*lines, "No text is written for the training"]
    listed = ", ".join(f"{count:,} {name}" for name, count in texts.items())
    return [*lines, f"About {sum(texts.values()):,} texts are written for the training: {listed}"]


def _trained_rows(config: Config, tables: RunTables) -> RowTable:
    """Returns the training rows without those that are held out for the test and the validation."""
    rows, _ = split_table(config, tables.read(config, "train"))
    if config.eval.every and config.eval.validation is None:
        rows, _ = validation_rows(config, rows, lambda *_: (0, 0))  # Only rows from a file have their tokens counted.
    return rows


def _texts(config: Config, rows: RowTable, steps: int, trained: int) -> dict[str, int]:
    """Returns the number of texts of each kind, without the further attempts after a refused one.

    Args:
        trained: the number of rows in all steps together.
    """
    refine, distill, rehearsal = config.refine, config.distill, config.distill.rehearsal
    refined = len(rows) if refine.enabled and needs_stage1(config) and rows.fused < len(rows) else 0
    rollouts = trained if config.plan.uses_distillation else 0
    rollouts += steps * sum(stream.rows for stream in distill.streams.values() if stream.response is Response.sampled)
    if not config.keeps_answers:
        rollouts += rehearsal.rows * -(-steps // rehearsal.every)
    return {
        "rewrites": refined,
        "fused answers": refined * refine.candidates * (refine.fuser != "none"),
        "messages": len(rows) * distill.rewordings + distill.pool.count * (distill.pool.rows > 0),
        "neighbours": distill.neighbours.count * (distill.neighbours.rows > 0),
        "general prompts": rehearsal.count * config.invents_prompts,
        "general answers": rehearsal.count * config.keeps_answers,
        "rollouts": rollouts * config.plan.needs_rollouts,
    }
