"""Warns where a training would change whether the model thinks, without the user having asked for that."""

from collections.abc import Iterator

from raft_ray.data import RowTable
from raft_ray.models.chat import Chat
from raft_ray.models.thinking import shows_reasoning

SAMPLED_ROWS = 1000


def thinking_notes(rows: RowTable, chat: Chat) -> Iterator[str]:
    """Yields a warning for rows without reasoning in thinking mode, and for a text that switches the mode."""
    sample = rows.sample(SAMPLED_ROWS)
    if chat.thinking and (bare := sum(not shows_reasoning(row.answer) for row in sample)):
        yield (
            f"model.thinking=true: {bare:,} of {len(sample):,} sampled answers have no reasoning, and teach the model "
            "to skip its thinking; name a column with reasoning in data.columns.reasoning, or leave out model.thinking"
        )
    systems = {each["content"]: row for row in reversed(sample) for each in row.messages if each["role"] == "system"}
    contexts = {row.teacher_context: row for row in reversed(sample) if row.teacher_context}
    mode, switch = ("off", "/no_think") if chat.thinking else ("on", "/think")
    for name, texts in {"the system prompt": systems, "the teacher's context": contexts}.items():
        if flipping := next((row for text, row in texts.items() if chat.flips_thinking(text)), None):
            yield (
                f"{flipping.where}: the chat template finds a switch such as {switch} in {name}, even inside a URL, "
                f"and turns thinking {mode}; reword {name}, or change model.thinking"
            )
