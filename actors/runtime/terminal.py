"""The console on which the driver prints."""

from collections.abc import Iterable

from rich.console import Console

from raft_ray.system.printable import plain

console = Console(soft_wrap=True, emoji=False, force_jupyter=False)
"""The driver's console. It wraps no line, so that logs can be searched, and does not turn `:100:` into an emoji.
Notebooks get plain lines, since live displays there need ipywidgets.
"""


def tell(notices: Iterable[str]) -> None:
    """Prints each notice to the console in yellow."""
    for text in notices:
        console.print(f"[yellow]{plain(text)}[/]", highlight=False)


def print_lines(lines: Iterable[str]) -> None:
    """Prints each line as plain text."""
    for line in lines:
        console.print(plain(line), highlight=False)
