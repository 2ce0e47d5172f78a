"""Warns where a training would change whether the model thinks, without the user having asked for that."""

from __future__ import annotations

from collections.abc import Iterator

from raft_ray.data import RowTable
from raft_ray.models.chat import Chat
from raft_ray.models.thinking import shows_reasoning

SAMPLED_ROWS = 1000


def thinking_notes(rows: RowTable, chat: Chat) -> Iterator[str]:
    """Yields a warning for rows without reasoning in thinking mode, and for a system prompt that switches the mode."""
    sample = rows.sample(SAMPLED_ROWS)
    if chat.thinking and (bare := sum(not shows_reasoning(row.answer) for row in sample)):
        yield (
            f"model.thinking=true: {bare:,} of {len(sample):,} sampled answers have no reasoning, and teach the model "
            "to skip its thinking; name a column with reasoning in data.columns.reasoning, or leave out model.thinking"
        )
    systems = {each["content"]: row for row in reversed(sample) for each in row.messages if each["role"] == "system"}
    if flipping := next((row for system, row in systems.items() if chat.flips_thinking(system)), None):
        mode, switch = ("off", "/no_think") if chat.thinking else ("on", "/think")
        yield (
            f"{flipping.where}: the chat template finds a switch such as {switch} in the system prompt, even inside a "
            f"URL, and turns thinking {mode}; reword the system prompt, or change model.thinking"
        )
