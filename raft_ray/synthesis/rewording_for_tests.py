"""Writes `test_wordings.jsonl`: test questions that stand in for people's own, for a run without `data.test`.

They are written apart from the trained messages: after the training, by another prompt, and without the row's answer in
view. The check on them is looser too, since it would otherwise keep only what search finds easy.
"""

import random
from collections.abc import Callable, Iterable
from pathlib import Path

from raft_ray.data import Row
from raft_ray.matching.key_facts import content_words
from raft_ray.storage.json_files import read_lines, write_lines
from raft_ray.synthesis import rewording
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.message_writer import message_check, write_messages
from raft_ray.synthesis.pool import POOL, free_messages, row_classifier, unanswerable
from raft_ray.synthesis.subjects import can_reword

FILE = "test_wordings.jsonl"
QUESTIONS = 90
MAX_PER_ROW = 3
AMONG = 3
"""A test question's row must be among this many nearest rows."""
FREE_MESSAGES = 150
MAX_UNANSWERABLE = 30


def write_test_wordings(synthesis: Synthesis, rows: list[Row], trainings: Iterable[Path], run_dir: Path) -> None:
    """Saves in `run_dir` a few untrained wordings of each of `rows`, and for an FAQ some unanswerable questions.

    Each has other content words than every question of the table, and than every message in the folders `trainings`.
    """
    trainings = list(trainings)
    messages = [
        (index, text)
        for folder in trainings
        if (folder / rewording.FILE).exists()
        for index, texts in rewording.read_rewordings(folder, len(synthesis.rows)).items()
        for text in texts
    ]
    pool = [line["messages"][-1]["content"] for folder in trainings for _, line in read_lines(folder / POOL.file)]
    trained = {*(row.prompt for row in synthesis.rows), *(text for _, text in messages), *pool}
    seen = {frozenset(content_words(text)) for text in trained}

    def is_new(text: str) -> bool:
        words = frozenset(content_words(text))
        is_unseen = words not in seen
        seen.add(words)
        return is_unseen

    lines = _answerable_lines(synthesis, list(filter(can_reword, rows)), is_new)
    if synthesis.config.distill.refusal is not None:
        texts = list(filter(is_new, free_messages(synthesis, FREE_MESSAGES, "unanswerable questions")))
        texts = unanswerable(synthesis, row_classifier(synthesis, messages), texts)
        lines += [{"question": None, "wording": text} for text in texts[:MAX_UNANSWERABLE]]
    write_lines(run_dir / FILE, lines)


def _answerable_lines(synthesis: Synthesis, rows: list[Row], is_new: Callable[[str], bool]) -> list[Line]:
    if not rows:
        return []
    per_row = min(MAX_PER_ROW, max(1, QUESTIONS // len(rows)))
    entries = [{"question": row.prompt.strip()} for row in rows]
    written = write_messages(synthesis, "test", entries, per_row + 1, phase="test questions")
    candidates = [(row.index, text) for row, texts in zip(rows, written, strict=True) for text in filter(is_new, texts)]
    kept = synthesis.once(message_check).kept(candidates, among=AMONG)
    random.Random(0).shuffle(kept)
    return [
        {"question": row.prompt, "wording": text}
        for row in rows
        for text in [text for index, text in kept if index == row.index][:per_row]
    ]
