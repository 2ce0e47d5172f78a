"""The gap on Ray: rows stream through the actors, the numbers lie beside them, and nothing is measured twice."""

import os
import signal
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
from ray._private.state import actors
from refine_fixture import read_refined, refined_row
from refine_runs import make_config

from raft_ray.config import Config
from raft_ray.errors import DataError, RaftError
from raft_ray.models import TINY, load_chat, load_model, resolve
from raft_ray.models.likelihood import mean_log_likelihoods
from raft_ray.models.prompts import PromptEncoder
from raft_ray.refine.gap import GAP, VALUES, measure_rows, read_gap
from raft_ray.refine.schema import refined_table

pytestmark = pytest.mark.usefixtures("ray_cluster")


def config(run_dir: Path) -> Config:
    return make_config(run_dir, [], batch=4)


def test_every_rows_numbers_are_those_of_the_model_whatever_the_actors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from actors.refine.gap_stage import measure_gap

    rows = [refined_row(number) for number in range(21)]
    folder = tmp_path / "refined"
    folder.mkdir()
    for start in range(0, 21, 8):
        pq.write_table(refined_table(rows[start : start + 8]), folder / f"part-{start:08d}.parquet")
    settings = config(tmp_path)
    done: list[tuple[int, int]] = []
    # The cluster's processes have another home folder, as other nodes may.
    (tmp_path / "tiny").symlink_to(resolve(TINY))
    monkeypatch.setenv("HOME", str(tmp_path))
    settings.model.path = "~/tiny"
    before = actors()
    gap = measure_gap(settings, folder, lambda *now: done.append(now))
    assert len(actors()) - len(before) == 1

    chat = load_chat(resolve(TINY), settings.model)
    model: Any = load_model(resolve(TINY), settings.model).eval()
    values = pq.read_table(folder / VALUES).to_pylist()
    template = "{prompt}\n\nYou have worked this out before:\n{answer}\n\nWrite out your full answer."
    own = measure_rows(rows, PromptEncoder(chat, 512, teacher_template=template), partial(mean_log_likelihoods, model))
    assert [value["row"] for value in values] == list(range(21))
    for value, mine in zip(values, own, strict=True):
        assert value == pytest.approx(mine, abs=1e-4)
    assert gap["rows"] == 21
    assert gap["all"]["fused"]["mean"] == pytest.approx(sum(value["fused"] for value in own) / 21, abs=1e-4)
    assert gap["accepted"]["fused"]["n"] == sum(row["accepted"] for row in rows)
    assert done[-1] == (21, 21)
    assert read_gap(folder) == gap
    assert [row["row"] for row in read_refined(folder)] == list(range(21))

    stamp = (folder / GAP).stat().st_mtime_ns
    assert measure_gap(settings, folder) == gap
    assert (folder / GAP).stat().st_mtime_ns == stamp

    def kill_actors(done: int, total: int) -> None:
        for actor in actors().values():
            if done == 8 and (actor["ActorClassName"], actor["State"]) == ("ScoreActor", "ALIVE"):
                killed.append(actor["Pid"])
                os.kill(actor["Pid"], signal.SIGKILL)

    (folder / GAP).unlink()
    settings.teacher.actors = 2
    killed: list[int] = []
    again = measure_gap(settings, folder, kill_actors)
    assert len(killed) == 2
    assert pq.read_table(folder / VALUES).to_pylist() == values
    assert again | {"seconds": 0} == gap | {"seconds": 0}

    (tmp_path / "mine.txt").write_text("{prompt} Say this: {answer}")
    settings.teacher.template = str(tmp_path / "mine.txt")
    other = measure_gap(settings, folder)
    assert other["all"]["fused"] == again["all"]["fused"]
    assert other["all"]["conditioned"]["mean"] != again["all"]["conditioned"]["mean"]

    # Another teacher's use of the reference is not the original model's.
    settings.teacher.path = TINY
    assert measure_gap(settings, folder)["all"]["conditioned"]["n"] == 0


def test_what_cannot_be_measured_is_said(tmp_path: Path) -> None:
    from actors.refine.gap_stage import measure_gap

    folder = tmp_path / "refined"
    folder.mkdir()
    with pytest.raises(DataError, match="no refined rows there"):
        measure_gap(config(tmp_path), folder)
    pq.write_table(refined_table([refined_row(0)]), folder / "part-00000000.parquet")
    settings = config(tmp_path)
    settings.model.path = str(tmp_path)
    with pytest.raises(RaftError, match=r"no config\.json there"):
        measure_gap(settings, folder)
    assert not (folder / GAP).exists()
