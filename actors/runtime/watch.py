"""Shows training progress in the driver, and monitors the pipeline actor and Ray Train's controller.

```
driver ── progress ──> PipelineActor        within limits of its own: rollout actors, teachers
       ── a call  ──> Ray Train's controller    its health checks: learners
```

One of the two that does not answer is killed. Ray starts the pipeline actor again, and the learners with it, from the
last checkpoint; without its controller the training ends, with a line that says so.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import ray

from actors.runtime.cluster import here
from actors.runtime.progress import Bars
from actors.runtime.remote import across_restarts
from actors.runtime.room import placements
from raft_ray.errors import RaftError
from raft_ray.runs.time_left import rough_time
from raft_ray.system.interrupts import interrupts
from raft_ray.system.printable import plain

SILENCE = 60.0
"""The pipeline actor counts as hung after this many seconds without an answer, or `learner.timeout` if lower."""
CONTROLLER_SILENCE = 300.0
"""Ray Train's controller counts as hung after this many seconds without an answer.

It is silent while it schedules and starts the learners, so each new scheduling attempt counts as a sign of life.
"""


@contextmanager
def repeated(look: Callable[[], None], every: float, name: str) -> Iterator[None]:
    """Calls `look` at intervals of `every` seconds during the block, in a thread called `name`."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(every):
            look()

    thread = threading.Thread(target=repeat, name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        # Ray must not shut down while the thread is in a Ray call.
        thread.join(timeout=10)


class Watch:
    """Draws a training's progress, and kills its pipeline actor or Ray Train controller, both on this host, if hung.

    Args:
        limit: `learner.timeout`, in seconds.
        forecast: returns the lines to print once the pace is known, from the step, all steps and the seconds left.
    """

    def __init__(
        self,
        pipeline: Any,
        bars: Bars,
        phase: str,
        limit: float,
        forecast: Callable[[int, int, float], list[str]] | None = None,
    ) -> None:
        self._forecast = forecast
        self.trouble: list[str] = []
        """A message for each process killed as hung, to include in the error if training fails."""
        self._pipeline, self._bars, self._phase = pipeline, bars, phase
        self._limit = self._patience = min(limit, SILENCE)
        self.step = 0
        """The most steps that the training was seen to have done."""
        self._controller: Any = None
        self._evaluating: dict[str, int] | None = None
        self._rate: dict[str, Any] | None = None
        self._told: Counter[int] = Counter()
        """The number of notices printed, by process id: a restarted pipeline actor begins a new list."""

    def controlled_by(self, controller: Any) -> None:
        """Registers Ray Train's controller for monitoring, once it has started."""
        self._controller = controller

    @contextmanager
    def going_on(self) -> Iterator[None]:
        """Monitors the training and draws its progress from background threads during the block."""
        with repeated(self._look, 0.4, "watch"), repeated(self._look_at_controller, 5.0, "watch-controller"):
            yield
        if interrupts.received is None:
            self._draw(across_restarts(self._pipeline.progress.remote, SILENCE))

    def await_checkpoint(self, saved: Callable[[], list[int]], seconds: float) -> None:
        """Asks the learners to checkpoint unsaved steps after an interrupt, and waits at most `seconds` for that.

        Args:
            saved: returns the steps of all checkpoints.
        """
        deadline = time.monotonic() + seconds

        def unsaved(in_doubt: bool) -> bool:
            try:
                return bool(ray.get(self._pipeline.interrupt.remote(), timeout=10) > max(saved(), default=0))
            except ray.exceptions.GetTimeoutError, RaftError:
                return in_doubt
            except ray.exceptions.RayError:
                return False

        # An actor that is silent at first is starting, or hangs; later it, or the storage, may just be busy.
        if not seconds or not unsaved(in_doubt=False):
            return
        interrupts.grace = seconds
        self._say(f"waiting up to {seconds:g} s for a checkpoint; interrupt again to end at once")
        while (late := unsaved(in_doubt=True)) and time.monotonic() < deadline:
            time.sleep(0.5)
        why = f"no checkpoint within learner.checkpoint_grace={seconds:g} s; " if late else ""
        self._say(f"{why}--resume goes on from step {max(saved(), default=0)}")

    def _say(self, line: str) -> None:
        with suppress(SystemExit):  # Rich raises it on a closed pipe, and Ctrl-C ends `tee` as well.
            self._bars.console.print(f"[yellow]{plain(line)}[/]", highlight=False)

    def _look(self) -> None:
        progress = self._ask(self._pipeline, "progress", self._patience, "the pipeline actor", no_restart=False)
        # One that starts again answers nothing for a while.
        self._patience = self._limit if progress else max(self._limit, CONTROLLER_SILENCE)
        if progress:
            self._draw(progress)

    def _look_at_controller(self) -> None:
        if self._controller is None or ray.wait([self._controller.get_state.remote()], timeout=5)[0]:
            return
        who, tries = "Ray Train's controller", placements()
        self._ask(self._controller, "get_state", CONTROLLER_SILENCE, who, no_restart=True, tries=tries)

    def _ask(
        self, actor: Any, method: str, limit: float, who: str, *, no_restart: bool, tries: set[str] | None = None
    ) -> Any:
        """Calls an actor method, and kills the actor if it does not answer within `limit` seconds.

        Args:
            tries: the placement groups seen so far. A new one shows that the controller is still scheduling learners,
                so it is not killed.

        Returns:
            The result, or None on a timeout or an error. Errors are handled elsewhere.
        """
        since = time.strftime("%H:%M:%S")
        try:
            return ray.get(getattr(actor, method).remote(), timeout=limit)
        except ray.exceptions.GetTimeoutError:
            if tries is not None and placements() - tries:
                return None
            what = "killed" if no_restart else "killed, so that Ray starts it again"
            line = f"{who} on {here()} has not answered since {since} ({limit:.0f} s): {what}"
            self.trouble.append(line)
            self._say(line)
            ray.kill(actor, no_restart=no_restart)
        except ray.exceptions.RayError:
            pass
        return None

    def _draw(self, progress: dict[str, Any]) -> None:
        for text in progress["notices"][self._told[progress["pid"]] :]:
            self._bars.console.print(f"[yellow]{plain(self._phase)}:[/] {plain(text)}", highlight=False)
        self._told[progress["pid"]] = len(progress["notices"])
        if (rate := progress.get("measured_rate")) and rate != self._rate:
            self._draw_rate(rate)
        if progress["step"] is not None:
            self.step = max(self.step, progress["step"])
            self._draw_steps(progress)
        before, going, phase = self._evaluating, progress.get("evaluating"), f"{self._phase}: evaluation"
        if (before or {}).get("step") != (going or {}).get("step"):  # Evaluations mostly end between two polls.
            if before:
                self._bars.update(phase, before["total"], before["total"], f"step {before['step']}")
            if going:
                self._bars.update(phase, 0, going["total"])
        if going:
            self._bars.update(phase, going["done"], going["total"], f"step {going['step']}")
        self._evaluating = going

    def _draw_rate(self, rate: dict[str, Any]) -> None:
        self._rate = rate
        self._bars.update("Stage 2: learning rate", rate["done"], rate["total"])
        if rate["lr"]:
            line = f"The learning rate is {rate['lr']:g}, by the model's response to a first step"
            self._bars.console.print(line, highlight=False)

    def _draw_steps(self, progress: dict[str, Any]) -> None:
        step, steps, note = progress["step"], progress["steps"], _note(progress["last"])
        if seconds_left := progress.get("seconds_left"):
            if self._forecast:
                for line in self._forecast(step, steps, seconds_left):
                    self._bars.console.print(plain(line), highlight=False)
                self._forecast = None
            if not self._bars.console.is_terminal:  # A bar has a column for it.
                note += f"  about {rough_time(seconds_left)} left"
        self._bars.update(self._phase, step, steps, note)


def _note(last: dict[str, Any] | None) -> str:
    if last is None:
        return "the actors start, and prepare the first step"
    note = f"sft {last['sft_loss']:.3f}"
    if last.get("kl_loss") is not None:
        note += f"  kl {last['kl_loss']:.3f}  λ {last['lambda']:.2f}"
    if last.get("rehearsal_kl") is not None:
        note += f"  rehearsal {last['rehearsal_kl']:.3f}"
    if last.get("drift_mean") is not None:
        note += f"  drift {last['drift_mean']:.3f}"
    return note
