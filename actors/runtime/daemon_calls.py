"""Runs a call that may never return, such as one that waits for a process that has died."""

import threading
from collections.abc import Callable
from concurrent.futures import Future


def call_in_daemon[T](work: Callable[[], T], name: str) -> Future[T]:
    """Returns the future of `work` in a new daemon thread. An executor's thread would keep the process from ending."""
    future: Future[T] = Future()

    def call() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, name=name, daemon=True).start()
    return future
