"""The Typer application and the parts that all commands share: arguments, options and one-line errors."""

import gc
import os
import sys
from collections.abc import Callable
from io import TextIOWrapper
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup

from raft_ray import __version__
from raft_ray.api.command_configs import named_config, ready  # noqa: F401
from raft_ray.api.user_errors import user_error
from raft_ray.errors import ConfigError
from raft_ray.storage.files import exists
from raft_ray.system.interrupts import interrupts
from raft_ray.system.machine import SPIN_COUNT
from raft_ray.system.namesakes import check_driver_imports
from raft_ray.system.printable import one_line, printable

WORK, BEFORE, DURING = "Commands that do the work", "Before a run", "While a run goes on"
"""The titles of the panels in which `--help` groups the commands."""


def _bare_flags(params: list[Any]) -> list[Any]:
    """Clears the metavar of flags. Typer's help would show `--resume <bool>`, as if the flag took a value."""
    for each in params:
        if getattr(each, "is_flag", False):
            each.metavar = ""
    return params


class _Command(TyperCommand):
    def get_params(self, ctx: Any) -> list[Any]:
        return _bare_flags(super().get_params(ctx))


class _Commands(TyperGroup):
    """Turns the errors that a user meets into one line and an exit code."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _bare_flags(super().get_params(ctx))

    def invoke(self, ctx: Any) -> Any:
        if isinstance(sys.stdout, TextIOWrapper):
            # Escape characters that the terminal or log cannot encode, such as λ, instead of crashing the run.
            sys.stdout.reconfigure(errors="backslashreplace")

        # With the default thresholds, garbage collection while importing torch and Ray takes a sixth of start-up time.
        gc.set_threshold(50_000, 20)

        def line() -> str:
            command = self.get_command(ctx, ctx.invoked_subcommand or "")
            resumes = command is None or any(each.name == "resume" for each in command.params)
            return "interrupted; go on with --resume" if resumes else "interrupted"

        with interrupts.heeded(line):
            try:
                check_driver_imports()
                result = super().invoke(ctx)
                if interrupts.received is not None:  # A signal arrived, but its exception was swallowed.
                    raise KeyboardInterrupt
                return result
            except BaseException as error:
                # Whatever was raised after a signal is its consequence.
                if interrupts.received is not None or isinstance(error, KeyboardInterrupt):
                    interrupts.say()
                    raise typer.Exit(interrupts.status) from None
                if (known := user_error(error)) is None:
                    raise
                print(f"error: {one_line(str(known))}", file=sys.stderr)
                raise typer.Exit(known.exit_code) from None


app = typer.Typer(
    cls=_Commands,
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode="rich",
    pretty_exceptions_enable=False,
    help=(
        "Fine-tune an instruction model on a domain without making it forget (RAFT).\n\n"
        "[bold]Begin with[/bold]\n"
        "  raft-ray doctor       is everything installed that a run needs?\n"
        "  raft-ray run smoke    every part once, in about a minute\n"
        "  raft-ray run demo     a real model, a real domain, and a report\n\n"
        "[bold]Configs[/bold] are presets, YAML files or folders of runs. Keys are set after them:\n"
        "  raft-ray run auto data.train=train.csv data.test=test.csv\n"
        "  raft-ray show-config raft --explain    all keys and what they mean"
    ),
)


def command(name: str, panel: str = WORK) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Adds a function to the program as the command `name`; its docstring is the help."""
    return app.command(name, cls=_Command, rich_help_panel=panel)


ConfigArgument = Annotated[
    str, typer.Argument(metavar="CONFIG", help="Preset, YAML file, or the folder of a run.", show_default=True)
]
Overrides = Annotated[
    list[str] | None, typer.Argument(metavar="KEY=VALUE", help="Keys to override, such as learner.lr=1e-5.")
]
Resume = Annotated[bool, typer.Option("--resume", help="Go on with the run in the run folder, or begin it.")]
RunDir = Annotated[str | None, typer.Option("--run-dir", metavar="DIR", help="The run folder (run.dir).")]


def existing_run(run: Path) -> Path:
    """Typer callback that returns the run folder, or raises `ConfigError` if it does not exist.

    Raises `OSError` if the folder may not be entered.
    """
    if not (exists(run / "config.yaml") or run.is_dir()):
        raise ConfigError(f"{run}: no such run folder")
    return run


RunFolder = Annotated[
    Path, typer.Argument(metavar="RUN", callback=existing_run, help="The folder of a run that is going on.")
]
Address = Annotated[
    str | None,
    typer.Option("--address", metavar="HOST:PORT", help="Its Ray cluster, if not the one on record in the folder."),
]


@app.callback(invoke_without_command=True)
def _top(version: Annotated[bool, typer.Option("--version", help="Print the version.")] = False) -> None:
    if version:
        print(f"raft-ray {__version__}")
        raise typer.Exit
    # The driver runs the NLI model. OpenMP reads this when torch is imported.
    os.environ.setdefault("GOMP_SPINCOUNT", str(SPIN_COUNT))


def say(what: str, path: Path) -> None:
    """Print where a command's result is."""
    print(printable(f"{what}: {path}"))
