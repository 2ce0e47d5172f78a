"""`raft-ray serve`: an OpenAI-compatible server for a run's trained model."""

from itertools import takewhile
from typing import Annotated

import typer

from raft_ray.api.trained_runs import open_run
from raft_ray.cli.app import Overrides, command


@command("serve")
def serve_run(
    run: Annotated[str, typer.Argument(metavar="RUN", help="The folder of a run that has a trained model.")],
    overrides: Overrides = None,
    port: Annotated[int, typer.Option("--port", min=1, max=65535, metavar="PORT", help="The server's port.")] = 8000,
) -> None:
    """Serve the trained model on this machine, with OpenAI's API.

    vLLM gets the run's system prompt, decoding and precision.
    Flags after -- go to vLLM.

    [bold]Examples[/bold]
      raft-ray serve runs/mine
      raft-ray serve runs/mine model.context=8192 --port 8080
      raft-ray serve runs/mine -- --max-num-seqs 8
    """
    given = overrides or []
    keys = list(takewhile(lambda word: not word.startswith("-"), given))
    trained = open_run(run, keys)
    from raft_ray.serving.vllm_server import serve

    serve(trained.for_conversations(keys), trained.system_prompt(keys), port, given[len(keys) :])
