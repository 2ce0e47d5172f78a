"""The console on which the driver prints."""

from __future__ import annotations

from collections.abc import Iterable

from rich.console import Console

from raft_ray.printable import plain

console = Console(soft_wrap=True, emoji=False)
"""Breaks no line: in the log of a job each is found whole. `:100:` in a name is no picture."""


def tell(notices: Iterable[str]) -> None:
    """Show lines that one should know of."""
    for text in notices:
        console.print(f"[yellow]{plain(text)}[/]", highlight=False)
