"""`raft-ray run`: a whole run."""

from typing import Annotated

import typer

from raft_ray import api
from raft_ray.cli.app import ConfigArgument, Overrides, Resume, RunDir, command


@command("run")
def run(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    resume: Resume = False,
    run_dir: RunDir = None,
    from_run: Annotated[
        str | None, typer.Option("--from", metavar="RUN", help="Teach the rows to that run's model, in a new folder.")
    ] = None,
) -> None:
    r"""Refine, train, evaluate and report: a whole run, in order.

    Takes the data that the config names, and ends with RUN/report.html.

    [bold]Examples[/bold]
      raft-ray run demo
      raft-ray run auto data.train=train.csv data.test=test.csv
      raft-ray run auto data.train=more.csv --from runs/auto
      raft-ray run demo "run.baselines=\[sft,opd]" --run-dir runs/three
      raft-ray run runs/three --resume
    """
    api.run(config, overrides, run_dir=run_dir, resume=resume, from_run=from_run)
