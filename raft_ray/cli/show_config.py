"""`raft-ray show-config`: all keys and their values."""

from __future__ import annotations

import sys
from typing import Annotated

import typer
from rich.console import Console
from rich.syntax import Syntax

from raft_ray.cli.app import BEFORE, ConfigArgument, Overrides, command, named_config
from raft_ray.config import settings
from raft_ray.config.keys import explained


@command("show-config", BEFORE)
def show_config(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    explain: Annotated[bool, typer.Option("--explain", help="Say what every key means.")] = False,
) -> None:
    """Print all keys with the values that a run would have.

    The output is itself a config file.

    [bold]Examples[/bold]
      raft-ray show-config raft --explain
      raft-ray show-config cluster learner.num_workers=16 > mine.yaml
    """
    loaded = named_config(config, overrides, shows=True)
    text = explained(loaded) if explain else settings.to_yaml(loaded)
    if sys.stdout.isatty():
        # Convert to text first, since printing a `Syntax` truncates lines that are wider than the terminal.
        Console().print(Syntax("", "yaml", background_color="default").highlight(text), soft_wrap=True, end="")
    else:
        print(text, end="")
