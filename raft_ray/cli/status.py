"""`raft-ray status`: what a run is doing."""

import json
from typing import Annotated

import typer
from rich.console import Console

from raft_ray.cli.app import DURING, Address, RunFolder, command
from raft_ray.errors import RaftError


@command("status", DURING)
def status(
    run: RunFolder,
    address: Address = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Show what a run is doing, and which role holds the others up.

    Lists actors, versions of the weights, the queue, and rates. Outside a
    training it says which stage is how far, or that the run has ended.

    [bold]Examples[/bold]
      raft-ray status runs/demo
      watch raft-ray status runs/demo
    """
    from actors.runtime.attach import ask, find, trains
    from raft_ray.cli.run_state import RunState, describe_state, run_state
    from raft_ray.runs.current_stage import read_stage
    from raft_ray.runs.records import steps_done
    from raft_ray.system.printable import printable

    run = run.absolute()
    state = run_state(run)
    if not (trains(run) and (state is RunState.running or address)):
        steps, stage = steps_done(run), read_stage(run) if state is RunState.running else {}
        print(
            json.dumps({"state": state, "step": steps} | stage)
            if as_json
            else printable(describe_state(run, state, steps))
        )
        return
    try:
        found = {"state": RunState.running} | ask(run, "status", address=address)
    except RaftError:
        if state is RunState.running:  # The run's files tell that much without its cluster.
            steps = steps_done(find(run).parent)
            print(
                json.dumps({"state": state, "step": steps})
                if as_json
                else f"training; its files record {steps:,} steps"
            )
        raise
    if as_json:
        print(json.dumps(found))
        return
    from raft_ray.runs.status import status_view

    Console(emoji=False).print(status_view(found))
