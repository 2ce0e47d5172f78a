"""`raft-ray refine`: stage 1."""

from pathlib import Path
from typing import Annotated

import typer

from raft_ray import api
from raft_ray.cli.app import ConfigArgument, Overrides, Resume, RunDir, command, say


@command("refine")
def refine(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    resume: Resume = False,
    run_dir: RunDir = None,
    export: Annotated[
        tuple[str, Path] | None,
        typer.Option("--export", metavar="FORMAT OUT", help="Export the rows as well; see raft-ray export."),
    ] = None,
) -> None:
    """Stage 1 alone: rewrite the answers, filter and fuse them.

    Writes RUN/refined/, which can be trained on later.

    [bold]Examples[/bold]
      raft-ray refine raft data.train=train.jsonl --run-dir runs/refined
      raft-ray train raft data.train=runs/refined/refined
      raft-ray refine demo data.limit=50 refine.tau=0.9 --run-dir runs/tau9
      raft-ray refine demo --export jsonl refined.jsonl --run-dir runs/rows
    """
    from raft_ray.refine import export as exports

    if export is not None:
        exports.check_export(*export)
    folder = api.refine(config, overrides, run_dir=run_dir, resume=resume).run_dir / "refined"
    say("refined rows", folder)
    if export is not None:
        exports.export(folder, *export)
        say("exported rows", export[1])
