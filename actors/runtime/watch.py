"""What the driver does while the learners run: draws the progress, and looks after who looks after the others.

```
driver ── progress ──> PipelineActor        within limits of its own: rollout actors, teachers
       ── a call  ──> Ray Train's controller    its health checks: learners
```

One of the two that does not answer is killed. Ray starts the pipeline actor again, and the learners with it, from the
last checkpoint; without its controller the training ends, with a line that says so.
"""

from __future__ import annotations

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
from raft_ray.interrupts import interrupts
from raft_ray.printable import plain

SILENCE = 60.0
"""Seconds without an answer after which the pipeline actor hangs; at most `learner.timeout`."""
CONTROLLER_SILENCE = 300.0
"""The same of Ray Train's controller, which answers nothing while it places and starts the learners. Where there is
no room it stays silent over all its tries, each of which is a sign of life."""


@contextmanager
def repeated(look: Callable[[], None], every: float, name: str) -> Iterator[None]:
    """During the block a thread of this name calls `look` every so many seconds."""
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
        # Ray must not be ended under a call of its.
        thread.join(timeout=10)


class Watch:
    """Looks at a method's pipeline actor and at the controller of its learners, which run on this host. `limit`:
    `learner.timeout`."""

    def __init__(self, pipeline: Any, bars: Bars, phase: str, limit: float) -> None:
        self.trouble: list[str] = []
        """What was killed since it did not answer, for the message of a training that fails."""
        self._pipeline, self._bars, self._phase = pipeline, bars, phase
        self._limit = self._patience = min(limit, SILENCE)
        self.step = 0
        """The most steps that the training was seen to have done."""
        self._controller: Any = None
        self._evaluating: dict[str, int] | None = None
        self._told: Counter[int] = Counter()
        """Notices that were printed, by process: a restarted pipeline actor begins a new list."""

    def controlled_by(self, controller: Any) -> None:
        """Ray Train's controller has started."""
        self._controller = controller

    @contextmanager
    def going_on(self) -> Iterator[None]:
        """Watches from threads of its own during the block."""
        with repeated(self._look, 0.4, "watch"), repeated(self._look_at_controller, 5.0, "watch-controller"):
            yield
        if interrupts.received is None:
            self._draw(across_restarts(self._pipeline.progress.remote, SILENCE))

    def await_checkpoint(self, saved: Callable[[], list[int]], seconds: float) -> None:
        """After an interrupt, have the learners save the steps that no checkpoint has yet, and wait at most `seconds`
        for that. `saved`: gives the steps of all checkpoints."""
        deadline = time.monotonic() + seconds

        def unsaved(in_doubt: bool) -> bool:
            try:
                return bool(ray.get(self._pipeline.interrupt.remote(), timeout=10) > max(saved(), default=0))
            except (ray.exceptions.GetTimeoutError, RaftError):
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
        with suppress(SystemExit):  # Rich's answer to a closed pipe: Ctrl-C ends `tee` as well.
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
        """What an actor answers; none where that is an error, which others mend, or where it is silent for `limit`
        seconds. It is killed then, unless it has added to its `tries` of placing learners."""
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
        if progress["step"] is not None:
            self.step = max(self.step, progress["step"])
            self._bars.update(self._phase, progress["step"], progress["steps"], _note(progress["last"]))
        before, going, phase = self._evaluating, progress.get("evaluating"), f"{self._phase}: evaluation"
        if (before or {}).get("step") != (going or {}).get("step"):  # Their ends mostly lie between two looks.
            if before:
                self._bars.update(phase, before["total"], before["total"], f"step {before['step']}")
            if going:
                self._bars.update(phase, 0, going["total"])
        if going:
            self._bars.update(phase, going["done"], going["total"], f"step {going['step']}")
        self._evaluating = going


def _note(last: dict[str, Any] | None) -> str:
    if last is None:
        return "engines and learners start"
    note = f"sft {last['sft_loss']:.3f}"
    if last.get("kl_loss") is not None:
        note += f"  kl {last['kl_loss']:.3f}  λ {last['lambda']:.2f}"
    if last.get("rehearsal_kl") is not None:
        note += f"  rehearsal {last['rehearsal_kl']:.3f}"
    if last.get("drift_mean") is not None:
        note += f"  drift {last['drift_mean']:.3f}"
    return note
