"""Background loops of an asyncio actor, of which the first failure is everybody's.

Whoever waits here is woken by `notify` and by a failure, which they then raise.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from raft_ray.errors import RaftError


class Loops:
    """Tasks, those who wait for what the tasks do, and the error that ended them. `timeout`: `learner.timeout`, seconds
    that a learner's wait may take."""

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.error: RaftError | None = None
        """The first one; what fails later is mostly its consequence."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        """Set once, by the next change; then another takes its place."""
        self.ended = False
        """Others have taken their place."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a loop; its failure wakes everybody who waits."""
        if self.ended:
            work.close()
            return

        async def guarded() -> None:
            try:
                await work
            except Exception as error:
                logging.exception("the pipeline stops")
                self.fail(error if isinstance(error, RaftError) else RaftError(f"pipeline: {error!r}"))

        task = asyncio.create_task(guarded())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def fail(self, error: RaftError) -> RaftError:
        """Everything ends with this error, unless it has ended with one before. Returns the one it ends with."""
        self.error = self.error or error
        self.notify()
        return self.error

    async def end(self) -> None:
        """End all loops, and the waits of callers that are gone; none begins any more."""
        self.ended = True
        self.notify()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def notify(self) -> None:
        """Something has changed that somebody may wait for: they look again."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_for(self, condition: Callable[[], bool], what: Callable[[], str] | None = None) -> None:
        """Wait until `condition` holds. Raises `RaftError`: that of a loop, or of `learner.timeout`. `what`: says for
        what it was, for the message; none is a loop's wait for the learners, which takes as long as they do."""
        try:
            async with asyncio.timeout(self.timeout if what else None):
                while not (self.error or self.ended or condition()):
                    await self._changed.wait()
        except TimeoutError:
            assert what is not None
            late = RaftError(f"pipeline: {what()} did not come within learner.timeout={self.timeout:g} s")
            raise self.fail(late) from None
        if self.ended:
            raise RaftError("the learners have begun anew")
        if self.error is not None:
            raise self.error
