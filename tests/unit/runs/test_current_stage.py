"""`raft-ray status` counts the work of a stage that has no pipeline actor to ask."""

import json
from io import StringIO

from rich.console import Console
from typer.testing import CliRunner

from actors.runtime.progress import Bars
from raft_ray.cli import app
from raft_ray.runs.current_stage import noting_stage
from raft_ray.runs.lock import locked


def test_status_has_the_count_of_stage_1_and_no_file_is_left(tmp_path):
    bars = Bars(Console(file=StringIO()))
    with locked(tmp_path, print), noting_stage(tmp_path) as bars.on_update:
        bars.update("Stage 1: refine", 640, 2000)
        text, record = (CliRunner().invoke(app, ["status", str(tmp_path), *more]).stdout for more in ([], ["--json"]))

    assert text.startswith("running Stage 1: refine, 640 of 2,000")
    assert json.loads(record) == {"state": "running", "step": 0, "stage": "Stage 1: refine", "done": 640, "total": 2000}
    assert not (tmp_path / "stage.json").exists()
