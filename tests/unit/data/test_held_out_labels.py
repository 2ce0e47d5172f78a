"""A label is never held out of the training altogether."""

import pytest

from raft_ray.config import DataConfig
from raft_ray.data import read_table
from raft_ray.evaluate.table_questions import hold_out

LABELS = ["spam", "ham"] * 30 + [f"rare {number // 2}" for number in range(20)] + [f"sole {n}" for n in range(10)]


@pytest.mark.parametrize("is_old_run", [False, True])
def test_a_row_of_each_label_is_trained_unless_the_run_began_otherwise(tmp_path, is_old_run):
    path = tmp_path / "rows.csv"
    path.write_text("question,answer\n" + "".join(f"Message {at},{label}\n" for at, label in enumerate(LABELS)))
    config = DataConfig(train_every_label=not is_old_run)
    rest, held = hold_out(read_table(str(path), config, split="train"), config, 40)

    assert len(held) == 40
    assert ({row.answer for row in rest} == set(LABELS)) != is_old_run
