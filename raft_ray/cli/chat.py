"""`raft-ray chat`: a conversation with a run's trained model."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from io import TextIOWrapper
from itertools import batched
from typing import TYPE_CHECKING, Annotated

import typer
from rich import box
from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from raft_ray.api.asking import load_responder, user_message
from raft_ray.cli.app import Overrides, command
from raft_ray.errors import DataError
from raft_ray.system.printable import one_line, printable

if TYPE_CHECKING:
    from raft_ray.data.chats.messages import Messages
    from raft_ray.models.replies import Reply, Responder

CUT_OFF = "an answer was cut off; --max-new-tokens and model.context allow longer ones"
FILE_LINES = 1024
"""The questions of a file that are answered together. A program at a pipe may wait for each answer."""
_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", "\t": r"\t"})


@command("chat")
def chat(
    run: Annotated[str, typer.Argument(metavar="RUN", help="The folder of a run that has a trained model.")],
    overrides: Overrides = None,
    compare: Annotated[bool, typer.Option("--compare", help="Show the base model's answer beside it.")] = False,
    max_new_tokens: Annotated[int | None, typer.Option(min=1, metavar="N", help="The longest answer.")] = None,
) -> None:
    """Talk to the trained model, without starting Ray.

    The model has the run's system prompt, chat template and precision.
    Piped input has one question per line, and gives one answer per line.

    [bold]Examples[/bold]
      raft-ray chat runs/mine
      raft-ray chat runs/mine --compare
      raft-ray chat runs/mine > answers.txt < questions.txt
    """
    load = partial(load_responder, run, overrides or [], max_new_tokens=max_new_tokens)
    with Console(stderr=True).status("The model is loading"):
        responders = {"Trained": load(base=False)}
        if compare:
            responders["Base"] = load(base=True)
    if sys.stdin.isatty():
        converse(responders, Console(emoji=False, highlight=False))
        return
    if isinstance(sys.stdin, TextIOWrapper):  # Files from Windows begin with a byte order mark.
        sys.stdin.reconfigure(encoding="utf-8-sig", errors="surrogateescape", newline=None)
    if not answer_lines(list(responders.values()), sys.stdin, FILE_LINES if sys.stdin.seekable() else 1):
        raise typer.Exit(DataError.exit_code)


def answer_lines(responders: list[Responder], lines: Iterable[str], together: int = 1) -> bool:
    """Prints a line with the answers, separated by tabs, for each of `lines`. Returns whether all could be answered.

    A blank or unusable question gives an empty line, so that the output stays aligned with the input.

    Args:
        together: the number of lines that are read before any of them is answered.
    """
    is_complete = True
    for numbered in batched(enumerate(lines, 1), together, strict=False):
        prompts = {}
        for number, line in numbered:
            try:
                if question := line.strip():
                    prompts[number] = [responder.prompt([user_message(question)]) for responder in responders]
            except DataError as error:
                print(f"error: line {number}: {one_line(str(error))}", file=sys.stderr)
                is_complete = False
        asked = list(prompts)
        replies: dict[int, list[Reply]] = defaultdict(list)
        for column, responder in enumerate(responders):
            for place, reply in responder.replies([prompts[number][column] for number in asked]):
                replies[asked[place]].append(reply)
        for number, _ in numbered:
            print("\t".join(printable(reply.text.translate(_ESCAPES)) for reply in replies[number]), flush=True)
            if any(reply.truncated for reply in replies[number]):
                print(f"line {number}: {CUT_OFF}", file=sys.stderr)
    return is_complete


def converse(responders: Mapping[str, Responder], console: Console) -> None:
    """Reads questions from the terminal until its input ends. Each model sees only its own earlier answers."""
    with suppress(ImportError):
        import_module("readline")  # Gives `input` line editing and a history.
    console.print("Ask a question. /new starts a new conversation, and /exit or Ctrl-D leaves.", style="dim")
    histories: dict[str, Messages] = {}
    with suppress(EOFError):
        while (question := input("> ").strip()) != "/exit":
            if question == "/new":
                histories.clear()
            elif question:
                try:
                    _stream_answers(responders, histories, question, console)
                except DataError as error:
                    console.print(Text(one_line(str(error)), style="red"))
    console.print()


def _stream_answers(
    responders: Mapping[str, Responder], histories: dict[str, Messages], question: str, console: Console
) -> None:
    texts = dict.fromkeys(responders, "")
    is_cut_off = False
    with Live(console=console, refresh_per_second=10) as live:

        def show(name: str, text: str) -> None:
            texts[name] = text
            live.update(_side_by_side(texts))

        for name, responder in responders.items():
            turns = [*histories.get(name, []), user_message(question)]
            reply = responder.reply(turns, partial(show, name))
            histories[name] = [*turns, {"role": "assistant", "content": reply.text}]
            is_cut_off |= reply.truncated
    if is_cut_off:
        console.print(CUT_OFF, style="dim")


def _side_by_side(texts: Mapping[str, str]) -> Text | Table:
    cells = [Text(printable(text)) for text in texts.values()]
    if len(cells) == 1:
        return cells[0]
    table = Table(box=box.MINIMAL, expand=True, show_edge=False)
    for name in texts:
        table.add_column(name, ratio=1, overflow="fold")
    table.add_row(*cells)
    return table
