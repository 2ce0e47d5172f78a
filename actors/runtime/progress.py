"""Progress of a run: one bar per stage on a terminal, and a line now and then in a file or a CI log."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    SpinnerColumn,
    Task,
    TaskID,
    TaskProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.table import Column, Table
from rich.text import Text

from raft_ray.system.printable import plain

LINE_SECONDS, LINE_SHARE = 10.0, 0.05
"""Without a terminal, the minimum seconds and the minimum change in progress between two lines of a phase."""
QUIET_SECONDS = 120.0
"""The active phase prints a line at least this often: a silent log looks like a hang, and some CI systems end it."""


class _Phase(ProgressColumn):
    """The column with the phase's name, which is shortened if the terminal is too narrow for all columns."""

    def render(self, task: Task) -> Text:
        return Text(task.description, no_wrap=True, overflow="ellipsis")


class _Rate(ProgressColumn):
    """A progress bar column that shows items per second, or seconds per item if each takes over a second."""

    def render(self, task: Task) -> Text:
        speed = task.finished_speed or task.speed
        text = "" if not speed else f"{speed:.1f}/s" if speed >= 1 else f"{1 / speed:.1f} s each"
        return Text(text or task.fields.get("meanwhile", ""), style="progress.data.speed")


class _Bars(Progress):
    """A Rich progress display that leaves out columns when the terminal is too narrow for them."""

    def __init__(self, console: Console, clock: Callable[[], float]) -> None:
        fixed = Column(no_wrap=True)
        # Each column with the minimum terminal width at which it is shown.
        self._by_width = (
            (72, SpinnerColumn(table_column=fixed)),
            (0, _Phase(table_column=Column())),
            (56, BarColumn(bar_width=None, table_column=Column(no_wrap=True, ratio=1))),
            (0, MofNCompleteColumn(table_column=fixed)),
            (0, TaskProgressColumn(table_column=fixed)),
            (72, _Rate(table_column=fixed)),
            (88, TimeElapsedColumn(table_column=fixed)),
            (0, TimeRemainingColumn(compact=True, elapsed_when_finished=True, table_column=fixed)),
            (112, TextColumn("{task.fields[note]}", style="dim", markup=False, table_column=fixed)),
        )
        self._terminal = console
        super().__init__(console=console, speed_estimate_period=60, expand=True, get_time=clock)

    def make_tasks_table(self, tasks: Iterable[Task]) -> Table:
        self.columns = tuple(column for least, column in self._by_width if self._terminal.width >= least)
        return super().make_tasks_table(tasks)


class Bars:
    """A context manager that shows a progress bar for each stage of a run.

    A phase that is named `STAGE: PART` takes the place of that stage's finished parts.

    Without a terminal, each phase prints a line at its first start and at each end, and occasionally in between,
    sooner if it advances.

    Args:
        console: where to draw.
        clock: returns the time in seconds.
    """

    def __init__(self, console: Console, clock: Callable[[], float] = time.monotonic) -> None:
        self.console = console
        self.on_update: Callable[[str, int, int], None] | None = None
        """If it is set, it is called with each update's phase, count and total."""
        self._clock = clock
        self._progress = _Bars(console, clock)
        self._tasks: dict[str, TaskID] = {}
        self._said: dict[str, tuple[float, int]] = {}
        """The time and the completed count of each phase's last printed line."""
        self._last: tuple[str, int, int, str] | None = None
        self._ended = threading.Event()
        self._saying = threading.Lock()

    def __enter__(self) -> Bars:
        if self.console.is_terminal:
            self._progress.start()
        else:
            threading.Thread(target=self._remind, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._progress.stop()

    def update(self, phase: str, done: int, total: int, note: str = "") -> None:
        """Sets a phase's progress to `done` of `total`. The first update adds its bar; `done=0` restarts a finished
        one.
        """
        if phase in self._tasks and done == 0 and self._progress.tasks[self._tasks[phase]].finished:
            self._fit(phase)
            self._progress.reset(self._tasks[phase], visible=True)
            self._said[phase] = self._clock(), 0  # A log says only once that the phase has started.
        if phase not in self._tasks:
            self._fit(phase)
            self._tasks[phase] = self._progress.add_task(phase, total=max(total, 1), note=note)
        self._progress.update(self._tasks[phase], completed=done, total=max(total, 1), note=note)
        if self.on_update:
            self.on_update(phase, done, total)
        if not self.console.is_terminal:
            with self._saying:
                self._say(phase, done, total, note)
                self._last = phase, done, total, note

    def meanwhile(self, phase: str, text: str) -> None:
        """Shows a status such as `120 texts` on the existing progress bar of `phase`, whose count advances slowly.

        The text appears in log lines, and in place of the speed until that is known.
        """
        self._progress.update(self._tasks[phase], meanwhile=text)

    def _remind(self) -> None:
        while not self._ended.wait(QUIET_SECONDS / 10):
            with self._saying:  # Else it could repeat an old count after a new one.
                if self._last:
                    self._say(*self._last)

    def _say(self, phase: str, done: int, total: int, note: str) -> None:
        now = self._clock()
        task = self._progress.tasks[self._tasks[phase]]
        elapsed = task.elapsed or 0.0
        since, before = self._said.get(phase, (now, -1))
        moved = abs(done - before) >= LINE_SHARE * total
        if before < 0:
            line, done = "started", 0
        elif done >= total and before < max(total, 1):
            line, done = f"{done}/{total} in {elapsed:.0f} s {note}", max(done, 1)
        elif done < total and now - since >= (LINE_SECONDS if moved else QUIET_SECONDS):
            line = f"{done}/{total} ({done / total:.0%}) after {elapsed:.0f} s {task.fields.get('meanwhile', note)}"
        else:
            return
        self._said[phase] = now, done
        self.console.print(plain(f"{phase}: {line}".rstrip()))

    def _fit(self, phase: str) -> None:
        """Hides the finished bars of the stage of `phase`, and the oldest others if the terminal has no line for it."""
        stage = phase.partition(":")[0]
        for task in self._progress.tasks:
            if task.finished and task.description.partition(":")[0] == stage:
                self._progress.update(task.id, visible=False)
        shown = [task for task in self._progress.tasks if task.visible]
        finished = (task for task in shown if task.finished)
        for task in islice(finished, max(0, len(shown) - self.console.height + 3)):
            self._progress.update(task.id, visible=False)

    def over[T](self, phase: str, items: Iterable[T], total: int, every: int) -> Iterator[T]:
        """Yields `items`, updating the phase's bar after each `every` of them. Shows no bar if `total` is below
        `every`.
        """
        for done, item in enumerate(items, start=1):
            yield item
            if total >= every and (done % every == 0 or done == total):
                self.update(phase, done, total)

    def track(self, phase: str) -> Callable[[int, int], None]:
        """Returns a `(done, total)` callback that updates the progress bar of `phase`."""
        return lambda done, total: self.update(phase, done, total)
