"""`raft-ray report`: a run's pages, written anew."""

from pathlib import Path
from typing import Annotated

import typer

from raft_ray.cli.app import command, existing_run, say


@command("report")
def report(run: Annotated[Path, typer.Argument(metavar="RUN", callback=existing_run, help="The run folder.")]) -> None:
    """Write a run's reports anew from the files in its folder.

    These are RUN/report.html, and RUN/refine_report.html for stage 1.

    [bold]Example[/bold]
      raft-ray report runs/demo
    """
    from raft_ray.report import REFINE_REPORT, write_report

    path = write_report(run)
    say("report", path)
    if (run / "refined").is_dir() and path.with_name(REFINE_REPORT).exists():
        say("report of stage 1", path.with_name(REFINE_REPORT))
