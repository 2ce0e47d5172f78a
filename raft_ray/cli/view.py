"""Commands to look with: a run's config and prompts before it, what it does while it goes on, its report after it."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console
from rich.syntax import Syntax

from raft_ray.checks import check
from raft_ray.cli.app import BEFORE, DURING, ConfigArgument, Overrides, command, named_config, say, there
from raft_ray.config import Config, settings
from raft_ray.config.keys import explained
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError
from raft_ray.printable import plain

if TYPE_CHECKING:
    from raft_ray.models.chat import Chat
    from raft_ray.models.prompts import EncodedRow

_SHOWN = Scope.REFINE | Scope.TRAIN
"""The parts of a run whose prompts are shown."""
_AROUND = 6
"""Tokens shown on each side of a join."""

RunFolder = Annotated[Path, typer.Argument(metavar="RUN", callback=there, help="The folder of a run that is going on.")]
Address = Annotated[
    str | None,
    typer.Option("--address", metavar="HOST:PORT", help="Its Ray cluster, if not the one on record in the folder."),
]


@command("report")
def report(run: Annotated[Path, typer.Argument(metavar="RUN", callback=there, help="The run folder.")]) -> None:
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
        # As text: printed as it is, `Syntax` cuts lines off that are longer than the terminal is wide.
        Console().print(Syntax("", "yaml", background_color="default").highlight(text), soft_wrap=True, end="")
    else:
        print(text, end="")


@command("show-prompts", BEFORE)
def show_prompts(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    row: Annotated[int, typer.Option("--row", min=0, help="Index of the training row.")] = 0,
) -> None:
    """Print what the models read for one training row.

    Shows the text that student, teacher and rewriter read, and the token ids
    where prompt and response join.

    [bold]Examples[/bold]
      raft-ray show-prompts demo --row 7
      raft-ray show-prompts raft data.train=train.jsonl teacher.template=my.txt
    """
    loaded = named_config(config, overrides)
    for model in loaded.refine.models.values():
        model.api_key_env = None  # No endpoint is asked.
    check(loaded, _SHOWN)
    print_prompts(loaded, row, Console())


def print_prompts(config: Config, row: int, console: Console) -> None:
    """Takes the row's fused answer or rewrite where the file has one, else its gold answer. Raises as `preflight`
    does."""
    from raft_ray import models
    from raft_ray.models.templates import asking
    from raft_ray.preflight import encode, preflight
    from raft_ray.refine.roles import is_local_model, load_templates, model_config

    prepared = preflight(config, _SHOWN)
    if not 0 <= row < len(prepared.train):
        raise ConfigError(f"--row {row}: the training set has rows 0 to {len(prepared.train) - 1}")
    chosen = prepared.train[row]
    encoded, _ = encode(config, prepared.folder, [chosen])
    print_row(models.load_chat(prepared.folder, config.model), encoded[row], console)
    if not config.refine.enabled:
        return
    name = config.refine.rewriter
    asked = asking(load_templates(config.refine)["rewrite"], chosen.messages, answer=chosen.answer)
    if is_local_model(config.refine, name):
        model = model_config(config, name)
        chat = models.load_chat(models.source(model), model)
        ids = chat.prompt(asked)
        title, text = f"[bold]rewriter ({name})[/] reads {len(ids)} tokens", str(chat.tokenizer.decode(ids))
    else:
        title = f"[bold]rewriter ({name}, by its own chat template)[/]"
        text = "\n".join(f"{each['role']}: {each['content']}" for each in asked)
    console.print()
    console.rule(title, align="left")
    console.print(plain(text), highlight=False, soft_wrap=True)


def print_row(chat: Chat, row: EncodedRow, console: Console) -> None:
    """Print what student and teacher read for a row, and the ids on both sides of the joins."""

    def decode(ids: list[int]) -> str:
        return str(chat.tokenizer.decode(ids))

    parts = {"student": row.prompt} | ({"teacher": row.teacher_prompt} if row.teacher_prompt else {})
    for name, prompt in parts.items():
        console.rule(f"[bold]{name}[/] reads {len(prompt)} tokens, then the response", align="left")
        # The terminal wraps: a line break here would be one that the model does not read.
        console.print(plain(decode(prompt)), highlight=False, soft_wrap=True, end="")
        console.print(f"[green]{plain(decode(row.answer))}[/]", highlight=False, soft_wrap=True)
        console.print("\n[bold]The join[/], as id:token")
        for label, ids, style in (
            ("prompt ends", prompt[-_AROUND:], "yellow"),
            ("response begins", row.answer[:_AROUND], "green"),
        ):
            cells = "  ".join(f"{i}:{decode([i])!r}" for i in ids)
            console.print(f"[dim]{label:>15}[/]  [{style}]{plain(cells)}[/]", highlight=False)
        console.print()
    end = repr(decode(row.answer[-1:]))
    console.print(
        f"The answer has {len(row.answer)} tokens and ends with id {row.answer[-1]:d} ({plain(end)}). "
        "In training the response is what the student samples; the teacher gets the same ids.",
        highlight=False,
    )
    console.print(plain(chat.summary()), highlight=False)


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

    Console().print(status_view(found))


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
