"""Fits the context and the length of rewrites to the rows, for the presets that choose no recipe."""

import math

from raft_ray import models
from raft_ray.auto.input_profile import read_tables, table_lengths
from raft_ray.auto.recipe import CONTEXT_FRAME_TOKENS, THINKING_TOKENS, rewrite_tokens
from raft_ray.config import Config
from raft_ray.config.choices import Chooser
from raft_ray.config.scope import Scope
from raft_ray.data.run_tables import RunTables

MIN_CONTEXT = 4096
"""Room for the prompts that are not the table's: those of the evaluation, of judges and of rehearsal."""
PROMPT_ROOM = 2048
"""The tokens that a template with examples, or a general prompt, may add."""


def choose_row_limits(chooser: Chooser, scope: Scope, tables: RunTables | None) -> None:
    """Proposes a longer limit for rewrites and a shorter context, each only where it is needed."""
    config = chooser.config
    folder = models.settled(models.source(config.model))
    chat, whole = models.load_chat(folder, config.model), models.model_context(folder, config.model)
    train, test = (table_lengths(table, chat) for table in read_tables(config, scope, tables))
    if scope.of(config).refine.enabled and train.usual_answer:
        # A model's own style is wordier than most data sets', and the paper's filter does not limit the length.
        wanted = 2 * rewrite_tokens(min(train.usual_answer, config.data.max_answer))
        wanted = min(8 * math.ceil(wanted / 8) + THINKING_TOKENS * config.model.thinking, whole // 2)
        if wanted > config.refine.max_new_tokens:
            chooser.propose({"refine.max_new_tokens": wanted}, f"Most answers have up to {train.usual_answer} tokens")
    prompt = min(max(train.longest_prompt, test.longest_prompt), config.data.max_prompt)
    answer = min(max(train.longest_answer, test.longest_answer), config.data.max_answer)
    needed = _needed_context(config, prompt + answer, max(train.longest_context, test.longest_context))
    if needed < whole:
        chooser.propose({"model.context": needed}, f"No row needs the model's {whole:,} tokens")


def _needed_context(config: Config, row: int, teacher_context: int) -> int:
    """Returns a context for all stages of a run whose longest question and answer have `row` tokens together."""
    asked = config.eval
    written = max(config.plan.longest_rollout, asked.domain_max_new_tokens)
    needs = [
        MIN_CONTEXT,
        (config.teacher.reference_turns + 1) * row + CONTEXT_FRAME_TOKENS + teacher_context + written,
        PROMPT_ROOM + row + 2 * config.refine.max_new_tokens,  # A fuser reads the rewrite, and writes as much again.
        PROMPT_ROOM + max(asked.ifeval_max_new_tokens, asked.general_max_new_tokens),
        PROMPT_ROOM + 2 * asked.open_max_new_tokens * (asked.open is not None),  # A judge reads two answers.
    ]
    return 256 * math.ceil(max(needs) / 256)
