"""Runs the background loops of an asyncio actor, and passes their first failure on to every waiting caller.

Whoever waits here is woken by `notify` and by a failure, which they then raise.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from raft_ray.errors import RaftError


class Loops:
    """A group of background tasks, with condition waits that fail as soon as any task fails.

    Args:
        timeout: the longest that a learner may wait, in seconds (`learner.timeout`).
    """

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.error: RaftError | None = None
        """The first error. Later ones are mostly its consequences."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        """The event that wakes waiters. `notify` sets it and replaces it with a new one."""
        self.ended = False
        """Whether `end` was called, for example because new loops replace these."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs `work` as a background task, whose failure is raised in every caller of `wait_for`.

        After `end`, the coroutine is closed without running.
        """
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
        """Records `error` unless there is an earlier one, wakes all waiters, and returns the recorded error."""
        self.error = self.error or error
        self.notify()
        return self.error

    async def end(self) -> None:
        """Cancels all loops and pending waits, and prevents new loops from starting."""
        self.ended = True
        self.notify()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def notify(self) -> None:
        """Wakes all waiters so that they check their conditions again."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_for(self, condition: Callable[[], bool], what: Callable[[], str] | None = None) -> None:
        """Waits until `condition` holds.

        Args:
            what: describes the awaited event for the timeout's message. With None there is no timeout, as when a loop
                waits for the learners.

        Raises:
            RaftError: if a loop fails, or after `learner.timeout`.
        """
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
