"""Handles Ctrl-C (SIGINT) and SIGTERM: the first signal shuts down gracefully, the second exits immediately.

```
first signal ──> KeyboardInterrupt in the main thread ──> every `finally` on the way, one line, status 128 + signal
second, or `LIMIT` seconds later ──> the process ends where it stands, with the same status
```

The signal arrives as a `KeyboardInterrupt` in both cases, the one exception that Ray carries through its C++ code.
Processes of a local Ray end with this process, also where it ends at once: the kernel kills Ray's, they their workers.

An interrupt can be lost: in a finalizer, whose exceptions Python drops, or in a library's bare `except`. So it is
raised again every second, unless an exception is on its way: `finally` blocks and `__exit__` are left to finish.

`timeout`, Slurm and systemd send SIGTERM to every process of the job. Those of a local Ray are started with it blocked
(`spared_by_sigterm`), so that they can still write a checkpoint. SIGTERM's line comes first, not last: a cluster that
was joined may get the signal as well, and Ray then ends this process without a word, with status 1.
"""

import contextlib
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from types import FrameType

SIGNALS = (signal.SIGINT, signal.SIGTERM)
LIMIT = 60.0
"""The time limit for a graceful shutdown, in seconds."""
_AGAIN = signal.SIGURG
"""The signal that makes the main thread re-raise a swallowed interrupt. It is otherwise unused and ignored."""


@contextlib.contextmanager
def spared_by_sigterm() -> Iterator[None]:
    """Blocks SIGTERM for the processes that this thread starts in the block, and for all that those start."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class Interrupts:
    """Handles and records this process's SIGINT and SIGTERM. Use the single instance `interrupts`."""

    def __init__(self) -> None:
        self.received: int | None = None
        """The first signal."""
        self.grace = 0.0
        """Extra seconds beyond `LIMIT` that shutdown may take to save a checkpoint."""
        self._active = False
        self._ending = False
        """True from the first signal until the `heeded` block exits."""
        self._unsaid: Callable[[], str] | None = None
        self._saying = threading.Lock()

    @property
    def status(self) -> int:
        """The exit status for the received signal, by shell convention: 130 for Ctrl-C, 143 for SIGTERM."""
        return 128 + (self.received or signal.SIGINT)

    @contextlib.contextmanager
    def heeded(self, line: Callable[[], str]) -> Iterator[None]:
        """Context manager in which a first SIGINT or SIGTERM raises `KeyboardInterrupt` and a second one exits.

        It leaves the handlers unchanged outside the main thread, or when nested.

        Args:
            line: returns the message to print on interruption.
        """
        self._unsaid = line
        if self._active or threading.current_thread() is not threading.main_thread():
            yield
            return
        before = {number: signal.getsignal(number) for number in SIGNALS}
        reader, writer = socket.socketpair()
        writer.setblocking(False)
        wakeup = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        self._active = True
        self.install()
        threading.Thread(
            target=self._watch, args=(reader, threading.get_ident()), name="interrupts", daemon=True
        ).start()
        try:
            yield
        finally:
            self._ending = False
            # Keep the handlers after a signal, since a second one may arrive during interpreter shutdown.
            if self.received is None:
                self._active = False
                signal.set_wakeup_fd(wakeup)
                for number, handler in before.items():
                    signal.signal(number, handler)
                writer.close()
            else:
                writer.detach()  # Once closed, it would end the process before `atexit` has cleared up.

    def install(self) -> None:
        """Installs our signal handlers, replacing any that a library has set (as Ray does at start-up)."""
        if self._active and threading.current_thread() is threading.main_thread():
            for number in SIGNALS:
                # Keep ignored signals ignored: shells set that for background jobs.
                if signal.getsignal(number) is not signal.SIG_IGN:
                    signal.signal(number, self._raise)

    def arrived(self, number: int) -> KeyboardInterrupt:
        """Records a signal, even one that a library intercepted, and returns the `KeyboardInterrupt` to raise."""
        self.received = self.received or number
        return KeyboardInterrupt()

    def say(self) -> None:
        """Prints the interruption message, at most once."""
        with self._saying:
            try:
                if self._unsaid:
                    print(self._unsaid(), file=sys.stderr, flush=True)
            except BrokenPipeError:  # Ctrl-C has ended `tee` as well. Python's last flush would change the status.
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
            self._unsaid = None

    def _raise(self, number: int, frame: FrameType | None) -> None:
        del frame
        if self.received is not None:
            return
        self._ending, report = True, sys.unraisablehook
        sys.unraisablehook = lambda lost: None if lost.exc_type is KeyboardInterrupt else report(lost)
        signal.signal(_AGAIN, self._raise_again)
        raise self.arrived(number)

    def _raise_again(self, *_: object) -> None:
        if self._ending and sys.exception() is None:
            raise KeyboardInterrupt

    def _watch(self, reader: socket.socket, main: int) -> None:
        """Watchdog thread that exits on a second signal or at the deadline, even if the main thread is blocked."""
        with reader:
            if not (first := self._next(reader)):
                return
            if first == signal.SIGTERM:
                self.say()
            reader.settimeout(1.0)
            deadline = time.monotonic() + LIMIT
            while time.monotonic() < deadline + self.grace:
                with contextlib.suppress(TimeoutError):
                    self._next(reader)
                    break
                if self._ending:
                    signal.pthread_kill(main, _AGAIN)
            # With the socket still open: a signal that finds it closed prints a traceback.
            self.say()
            os._exit(self.status)

    def _next(self, reader: socket.socket) -> int | None:
        """Waits for SIGINT or SIGTERM on the wakeup socket, skipping other signals. Returns None once it is closed."""
        while byte := reader.recv(1):
            if byte[0] in SIGNALS:
                return byte[0]
        return None


interrupts = Interrupts()
