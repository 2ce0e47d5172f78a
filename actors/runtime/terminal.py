"""The console on which the driver prints."""

from __future__ import annotations

from collections.abc import Iterable

from rich.console import Console

from raft_ray.printable import plain

console = Console(soft_wrap=True, emoji=False, force_jupyter=False)
"""It wraps no line, so that a job's log can be searched, and leaves `:100:` in a name as it is. A notebook gets plain
lines, since live displays there need ipywidgets."""


def tell(notices: Iterable[str]) -> None:
    """Show lines that one should know of."""
    for text in notices:
        console.print(f"[yellow]{plain(text)}[/]", highlight=False)
