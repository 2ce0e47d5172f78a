"""Sends a run's metrics to each tracker from a separate thread, and records what each tracker has received.

`RUN/trackers/NAME.json` holds the `run` folder, the run's `id` in the tracker, the `last` step sent, the `names` of
that step's metrics that were sent (null for all), and the `evaluation` and `outcome` sent. A tracker that was off, or
is new to a run, gets its missing steps from `metrics.jsonl`.

Nothing is logged twice. A tracker that cannot discard steps therefore keeps the first values of the steps that a
resumed run repeats; they differ if the run is not reproducible (`sync.max_staleness`, GPUs). Online W&B, SwanLab and
Trackio upload in the background, and data that a killed process had queued is not sent again.
"""

import json
import threading
import time
import uuid
from collections.abc import Iterable, Mapping
from os import environ
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from raft_ray.config import Config, Schedule, Tracker
from raft_ray.config.resume import model_settings
from raft_ray.errors import RaftError, first_line
from raft_ray.runs.folders import copied_from
from raft_ray.runs.trackers.clients import CLIENTS, Outcome, TrackedRun, TrackerClient, scalars_of
from raft_ray.runs.trackers.prerequisites import SECRETS
from raft_ray.storage.files import write_whole
from raft_ray.storage.hashing import hashed
from raft_ray.storage.json_files import read_json
from raft_ray.system.printable import hide, printable

HANGS = 120.0
"""A tracker counts as hung after this many seconds in one call. W&B's own timeout is 90 seconds."""
PATIENCE = 30.0
"""Seconds that the end of a training waits for all trackers together."""
PER_STEP = 0.1
"""The extra wait in seconds per step when a whole run is sent again, as offline trackers require."""


class Trackers:
    """Sends a training's metrics to its experiment trackers, such as W&B or MLflow, from background threads.

    The trackers' errors are never raised, and only `close` waits for them.

    Example:
        trackers = Trackers(config, run_dir)
        trackers.rewind(40, lines_of_steps_0_to_39)
        trackers.log({"step": 40, "loss": 0.5})
        trackers.close()
        print(trackers.failures())
    """

    def __init__(self, config: Config, run_dir: Path) -> None:
        self._followers = [Follower(each, config, run_dir) for each in dict.fromkeys(config.run.trackers)]

    def __bool__(self) -> bool:
        """Returns whether any tracker is still on."""
        return bool(self._followers)

    def rewind(self, step: int, lines: Iterable[Mapping[str, Any]]) -> None:
        """Resumes tracking at `step`. `lines` are the earlier lines of `metrics.jsonl`."""
        for follower in self._followers:
            follower.ask("rewind", step)
        for line in lines:
            self.log(line)

    def log(self, line: Mapping[str, Any]) -> None:
        """Queues a line of `metrics.jsonl` for every tracker."""
        values = scalars_of(line)
        for follower in self._followers:
            follower.ask("log", line["step"], values)

    def evaluated(self, scores: Mapping[str, float]) -> None:
        """Queues the trained model's scores for every tracker."""
        for follower in self._followers:
            follower.ask("evaluated", dict(scores))

    def failures(self) -> list[str]:
        """Returns a message for each tracker that has failed since the last call."""
        for follower in self._followers:
            follower.check()
        failed = [follower for follower in self._followers if follower.failure]
        self._followers = [follower for follower in self._followers if follower not in failed]
        return [str(follower.failure) for follower in failed]

    def close(self, steps: int = 0, outcome: Outcome = "finished") -> None:
        """Flushes the trackers, waiting at most `PATIENCE + steps * PER_STEP` seconds."""
        begun = time.monotonic()
        for follower in self._followers:
            follower.ask("finish", outcome)
        for follower in self._followers:
            follower.join(begun, PATIENCE + steps * PER_STEP)


class Follower:
    """Runs one tracker's client in a dedicated thread. The client is opened when there is something to log."""

    def __init__(self, tracker: Tracker, config: Config, run_dir: Path) -> None:
        self.name = tracker.value
        self.failure: str | None = None
        """The message that says why the tracker was turned off."""
        self._kind, self._config, self._run_dir = CLIENTS[tracker], config, run_dir
        self._path = run_dir / "trackers" / f"{self.name}.json"
        self._queue: SimpleQueue[tuple[str, tuple[Any, ...]]] = SimpleQueue()
        self._since: float | None = None
        """The start time of the client's current call, or None between calls."""
        self._client: TrackerClient | None = None
        # A client that hangs must not keep the process alive.
        self._thread = threading.Thread(target=self._work, name=f"tracker-{self.name}", daemon=True)
        self._thread.start()

    def ask(self, what: str, *arguments: Any) -> None:
        if self.failure is None:
            self._queue.put((what, arguments))

    def check(self) -> None:
        """Turns the tracker off if its client hangs."""
        since = self._since
        if since is not None and (silent := time.monotonic() - since) > HANGS:
            self._fail(f"it has not answered for {silent:.0f} s")

    def join(self, begun: float, seconds: float) -> None:
        """Waits for the thread to end, and turns the tracker off if it still runs `seconds` after `begun`."""
        while self.failure is None and self._thread.is_alive():
            if time.monotonic() > begun + seconds:
                self._fail(f"it has not finished within {seconds:.0f} s")
            self.check()
            self._thread.join(0.1)

    def _work(self) -> None:
        try:
            self._state = self._read_state()
            what = ""
            while what != "finish":
                what, arguments = self._queue.get()
                if self.failure is None:
                    self._since = time.monotonic()
                    getattr(self, f"_{what}")(*arguments)
                    self._since = None
        # No error of a client, not even SystemExit, may affect the training.
        except BaseException as error:
            self._fail(f"{type(error).__name__}: {first_line(error)}")
        finally:
            self._since = None

    def _rewind(self, step: int) -> None:
        kept = self._kind.keeps(step, self._state["last"])
        settings, learner = model_settings(self._config), self._config.learner
        if learner.schedule is not Schedule.constant:  # A step's rate depends on where the training ends.
            settings["length"] = [learner.epochs, learner.max_steps]
        now = {"settings": hashed(settings), "destination": hashed(self._kind.destination())}
        changed = [key for key in now if self._state.get(key, now[key]) != now[key]]
        # Another server or project has no step yet; and a tracker may be unable to forget steps that will differ.
        if "destination" in changed or (changed and kept >= step):
            kept, self._state["id"] = -1, uuid.uuid4().hex[:12]
        self._state |= now
        if kept < self._state["last"]:
            if self._client is not None:
                self._client.finish("interrupted")
                self._client = None
            self._state |= {"last": kept, "names": None, "evaluation": None, "outcome": None}

    def _log(self, step: int, values: Mapping[str, float]) -> None:
        """Logs the values that the tracker does not have yet.

        The step after a training's last has only an evaluation. Its other metrics arrive if the training is extended.
        """
        last, names = self._state["last"], self._state["names"]
        new = {name: value for name, value in values.items() if step > last or (names and name not in names)}
        if step >= last and new:
            self._opened().log(step, new)
            self._keep(last=step, names=[*new] if step > last else None)

    def _evaluated(self, scores: Mapping[str, float]) -> None:
        if scores != self._state["evaluation"]:
            self._opened().evaluated(max(0, self._state["last"]), scores)
            self._keep(evaluation=scores)

    def _finish(self, outcome: Outcome) -> None:
        # A resumed run that adds no step may still have a different outcome.
        is_there = self._state.get("destination") == hashed(self._kind.destination())
        if self._client is not None or (is_there and self._state["outcome"] not in (None, outcome)):
            self._opened().finish(outcome)
            self._client = None
            self._keep(outcome=outcome)

    def _opened(self) -> TrackerClient:
        if self._client is None:
            self._keep(outcome="running")
            run = TrackedRun.of(self._config, self._run_dir, self._state["id"])
            self._client = self._kind(run, self._state["last"] + 1)
        return self._client

    def _read_state(self) -> dict[str, Any]:
        run = {"run": str(self._run_dir.absolute())}
        new = {**run, "id": uuid.uuid4().hex[:12], "last": -1, "names": None, "evaluation": None, "outcome": None}
        if not self._path.exists():
            return new
        state: dict[str, Any] = read_json(self._path)
        if not str(state.get("id")).isalnum():  # The id selects folders to delete, so it must be safe.
            raise RaftError(f"{self._path}: not written by raft-ray; remove it")
        file = str(self._path.relative_to(self._run_dir))
        copied = copied_from(self._run_dir, state.get("run", self._run_dir), file, state["id"])
        return new if copied else new | state | run

    def _keep(self, **changes: Any) -> None:
        self._state |= changes
        self._path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(self._path, json.dumps(self._state))

    def _fail(self, why: str) -> None:
        for name in SECRETS:
            hide(environ.get(name, ""), "***")
        shown = printable(why)[:300]
        self.failure = self.failure or f"tracker {self.name} is off for the rest of this training: {shown}"
