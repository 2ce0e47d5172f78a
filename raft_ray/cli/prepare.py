"""`raft-ray prepare`: everything of a run before its training."""

from raft_ray import api
from raft_ray.cli.app import BEFORE, ConfigArgument, Overrides, Resume, RunDir, command


@command("prepare", BEFORE)
def prepare(
    config: ConfigArgument = "auto", overrides: Overrides = None, resume: Resume = False, run_dir: RunDir = None
) -> None:
    """Write all examples that a run would train on, and stop.

    Export them as a workbook, correct it, and train on it.

    [bold]Examples[/bold]
      raft-ray prepare auto data.train=faq.csv --run-dir runs/draft
      raft-ray export runs/draft examples.xlsx
      raft-ray run auto data.train=examples.xlsx --run-dir runs/mine
    """
    api.prepare(config, overrides, run_dir=run_dir, resume=resume)
