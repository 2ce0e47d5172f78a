"""`raft-ray show-config`: all keys and their values."""

import sys
from typing import Annotated

import typer
from rich.console import Console
from rich.syntax import Syntax

from raft_ray.auto import choose_settings
from raft_ray.cli.app import BEFORE, ConfigArgument, Overrides, command, named_config
from raft_ray.cli.described_machine import GpusOption, MemoryOption, described_machine, machine_line
from raft_ray.config import Config, settings
from raft_ray.config.choices import chooses_recipe
from raft_ray.config.keys import explained
from raft_ray.config.scope import Scope
from raft_ray.errors import RaftError
from raft_ray.system.machine import Machine
from raft_ray.system.printable import printable


@command("show-config", BEFORE)
def show_config(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    explain: Annotated[bool, typer.Option("--explain", help="Say what every key means.")] = False,
    gpus: GpusOption = None,
    main_memory: MemoryOption = None,
) -> None:
    """Print all keys with the values that a run would have.

    The output is itself a config file. With data.train, a preset chooses
    its values for this machine, or for the one that you describe. Its
    reasons, the steps and the texts to write go to stderr.

    [bold]Examples[/bold]
      raft-ray show-config raft --explain
      raft-ray show-config auto data.train=train.csv --gpus 8x80
      raft-ray show-config cluster learner.num_workers=16 > mine.yaml
    """
    machine = described_machine(gpus, main_memory)
    loaded = _with_choices(named_config(config, overrides, shows=True), machine)
    text = explained(loaded) if explain else settings.to_yaml(loaded)
    if sys.stdout.isatty():
        # Convert to text first, since printing a `Syntax` truncates lines that are wider than the terminal.
        Console().print(Syntax("", "yaml", background_color="default").highlight(text), soft_wrap=True, end="")
    else:
        print(text, end="")


def _with_choices(config: Config, machine: Machine | None) -> Config:
    """Returns `config` with the keys of `run.auto` chosen, or as it is if its rows or its model cannot be read.

    Args:
        machine: the machine that the user has described, if any.
    """
    has_rows = settings.MISSING not in config.data.sources
    is_plain = not config.run.auto or not (has_rows or chooses_recipe(config.run))
    if is_plain and machine is None:
        return config
    unchosen = "The keys in run.auto show their defaults, since a run chooses them from its rows and model"
    lines = [f"{unchosen}; set data.train to see its values"]
    if has_rows:
        try:
            config, lines = _choose(config, machine)
        except RaftError as error:
            if machine is not None:  # The user has asked for the plan itself.
                raise
            lines = [f"{unchosen}, and cannot here: {error}"]
    for line in lines:
        print(printable(line), file=sys.stderr)
    return config


def _choose(config: Config, machine: Machine | None) -> tuple[Config, list[str]]:
    """Returns the config with its chosen values, and the lines that give their reasons and the run's work."""
    from raft_ray.cli.planned_work import check_gpu_count, work_lines
    from raft_ray.data.run_tables import RunTables
    from raft_ray.documents.preview import previewed_documents

    chosen, tables = settings.load(config), RunTables()
    with previewed_documents(chosen) as lines:
        lines += choose_settings(chosen, Scope.ALL, machine, suggests_model=False, tables=tables)
        work = work_lines(chosen, tables)
    chosen.model.date = config.model.date  # The file may be read on another day.
    if machine is None:
        return chosen if lines else config, [*lines, *work]
    check_gpu_count(chosen, machine)
    return chosen, [machine_line(machine), *lines, *work]
