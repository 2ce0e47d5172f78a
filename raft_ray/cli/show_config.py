"""`raft-ray show-config`: all keys and their values."""

import sys
from typing import Annotated

import typer
from rich.console import Console
from rich.syntax import Syntax

from raft_ray.auto import choose_settings, chooses_recipe
from raft_ray.cli.app import BEFORE, ConfigArgument, Overrides, command, named_config
from raft_ray.config import Config, settings
from raft_ray.config.keys import explained
from raft_ray.config.scope import Scope
from raft_ray.errors import RaftError
from raft_ray.system.printable import printable


@command("show-config", BEFORE)
def show_config(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    explain: Annotated[bool, typer.Option("--explain", help="Say what every key means.")] = False,
) -> None:
    """Print all keys with the values that a run would have.

    The output is itself a config file. With data.train, the preset auto
    chooses its values for this machine, and gives its reasons on stderr.

    [bold]Examples[/bold]
      raft-ray show-config raft --explain
      raft-ray show-config cluster learner.num_workers=16 > mine.yaml
    """
    loaded = _with_choices(named_config(config, overrides, shows=True))
    text = explained(loaded) if explain else settings.to_yaml(loaded)
    if sys.stdout.isatty():
        # Convert to text first, since printing a `Syntax` truncates lines that are wider than the terminal.
        Console().print(Syntax("", "yaml", background_color="default").highlight(text), soft_wrap=True, end="")
    else:
        print(text, end="")


def _with_choices(config: Config) -> Config:
    """Returns `config` with the keys of `run.auto` chosen, or as it is if its rows or its model cannot be read."""
    if not config.run.auto:
        return config
    if settings.MISSING in config.data.sources and not chooses_recipe(config.run):
        return config
    unchosen = "The keys in run.auto show their defaults, since a run chooses them from its rows and model"
    if settings.MISSING in config.data.sources:
        lines = [f"{unchosen}; set data.train to see its values"]
    else:
        from raft_ray.documents.preview import previewed_documents

        try:
            chosen = settings.load(config)
            with previewed_documents(chosen) as lines:
                lines += choose_settings(chosen, Scope.ALL, suggests_model=False)
            chosen.model.date = config.model.date  # The file may be read on another day.
            config = chosen if lines else config
        except RaftError as error:
            lines = [f"{unchosen}, which cannot be read: {error}"]
    for line in lines:
        print(printable(line), file=sys.stderr)
    return config
