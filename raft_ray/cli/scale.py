"""`raft-ray scale`: more or fewer rollout actors in a run that goes on."""

from typing import Annotated

import typer

from raft_ray.cli.app import DURING, Address, RunFolder, command


@command("scale", DURING)
def scale(
    run: RunFolder,
    rollouts: Annotated[int, typer.Option("--rollouts", metavar="N", min=1, help="Rollout actors from now on.")],
    address: Address = None,
) -> None:
    """Add or remove rollout actors of a run while it goes on.

    Its learners do not pause. New actors start where the cluster has room
    beside the other roles, at once or when nodes join. Superfluous ones leave
    after their rollout batch. Switches the policy of rollout.min_actors and
    rollout.max_actors off.

    [bold]Example[/bold]
      raft-ray scale runs/demo --rollouts 4
    """
    from actors.runtime.attach import ask

    found = ask(run.absolute(), "scale", rollouts, address=address)
    note = f" ({found['now']} now; {found['waits']})" if found["waits"] else ""
    print(f"rollout actors: {found['before']} -> {rollouts}{note}")
