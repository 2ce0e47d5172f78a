"""Lets a model write wordings of trained questions that no training of the run has used.

They are sampled after the training, so that it loses none of its own rewordings to the test.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from raft_ray.data import Row
from raft_ray.matching.normalise import token_keys
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis import rewording
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.subjects import can_reword

FILE = "test_wordings.jsonl"
SAMPLES = 4


def write_test_wordings(synthesis: Synthesis, rows: list[Row], trainings: Iterable[Path], run_dir: Path) -> None:
    """Saves in `run_dir` an untrained wording for each of `rows` for which the model finds one.

    A wording must pass the guards of rewordings. It must also differ in more than case, punctuation and articles from
    every question of the table, and from every rewording in the folders `trainings`.
    """
    trained = {tuple(token_keys(row.prompt)) for row in synthesis.rows}
    for folder in trainings:
        if (folder / rewording.FILE).exists():
            for texts in rewording.read_rewordings(folder, len(synthesis.rows)).values():
                trained.update(tuple(token_keys(text)) for text in texts)
    first = synthesis.config.distill.rewordings
    sampled, _ = rewording.sample_rewordings(
        synthesis,
        list(filter(can_reword, rows)),
        range(first, first + SAMPLES),
        is_wanted=lambda text: tuple(token_keys(text)) not in trained,
    )
    lines = [{"question": row.prompt, "wording": sampled[row.index][0]} for row in rows if sampled.get(row.index)]
    write_lines(run_dir / FILE, lines)
