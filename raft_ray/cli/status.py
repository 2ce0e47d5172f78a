"""`raft-ray status`: what a run is doing."""

from __future__ import annotations

import json
from typing import Annotated

import typer
from rich.console import Console

from raft_ray.cli.app import DURING, Address, RunFolder, command


@command("status", DURING)
def status(
    run: RunFolder,
    address: Address = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Show what a run is doing, and which role holds the others up.

    Lists actors, versions of the weights, the queue, and rates.

    [bold]Examples[/bold]
      raft-ray status runs/demo
      watch raft-ray status runs/demo
    """
    from actors.runtime.attach import ask

    found = ask(run.absolute(), "status", address=address)
    if as_json:
        print(json.dumps(found))
        return
    from raft_ray.runs.status import status_view

    Console(emoji=False).print(status_view(found))
