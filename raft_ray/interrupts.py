"""How a command ends on Ctrl-C (SIGINT) and on SIGTERM: in order with the first signal, at once with the second.

```
first signal ──> KeyboardInterrupt in the main thread ──> every `finally` on the way, one line, status 128 + signal
second, or `LIMIT` seconds later ──> the process ends where it stands, with the same status
```

The signal arrives as a `KeyboardInterrupt` in both cases, the one exception that Ray carries through its C++ code.
Processes of a local Ray end with this process, also where it ends at once: the kernel kills Ray's, they their workers.

An interrupt can be lost: in a finalizer, whose exceptions Python drops, or in a library's bare `except`. So it is
raised again every second, unless an exception is on its way: `finally` blocks and `__exit__` are left to finish.

SIGTERM's line comes first, not last. `timeout`, Slurm and systemd send it to a local Ray's processes as well, and Ray
may then end this one without a word, with status 1.
"""

from __future__ import annotations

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
"""Seconds that ending in order may take."""
_AGAIN = signal.SIGURG
"""Has the main thread look whether the interrupt was lost. Nobody else sends it, and by default it does nothing."""


class Interrupts:
    """The signals that this process has been sent. There is one, `interrupts`."""

    def __init__(self) -> None:
        self.received: int | None = None
        """The first signal."""
        self.grace = 0.0
        """Seconds that ending may take beyond `LIMIT`, for a checkpoint."""
        self._active = False
        self._ending = False
        """From the first signal until the block is left."""
        self._unsaid: Callable[[], str] | None = None
        self._saying = threading.Lock()

    @property
    def status(self) -> int:
        """The exit status that tells of the signal, as shells count: 130 for Ctrl-C, 143 for SIGTERM."""
        return 128 + (self.received or signal.SIGINT)

    @contextlib.contextmanager
    def heeded(self, line: Callable[[], str]) -> Iterator[None]:
        """For the block signals end it as described; `line` is what the user is told. Elsewhere than in the main
        thread, or inside another such block, signals stay as they are."""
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
            # After a signal they stay: a second one may come while the interpreter ends.
            if self.received is None:
                self._active = False
                signal.set_wakeup_fd(wakeup)
                for number, handler in before.items():
                    signal.signal(number, handler)
                writer.close()
            else:
                writer.detach()  # Once closed, it would end the process before `atexit` has cleared up.

    def install(self) -> None:
        """Take the signals back from libraries that have set handlers of their own (Ray does when it starts)."""
        if self._active and threading.current_thread() is threading.main_thread():
            for number in SIGNALS:
                # Ignored ones stay so: a shell sets that for what runs in the background.
                if signal.getsignal(number) is not signal.SIG_IGN:
                    signal.signal(number, self._raise)

    def arrived(self, number: int) -> KeyboardInterrupt:
        """Note a signal that a library has turned into something else; returns what to raise."""
        self.received = self.received or number
        return KeyboardInterrupt()

    def say(self) -> None:
        """The line for the user, once."""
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
        """Sees signals also while the main thread is in code that does not return."""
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
        """Waits for one of our signals; none where there will be none. The socket tells of every handled one."""
        while byte := reader.recv(1):
            if byte[0] in SIGNALS:
                return byte[0]
        return None


interrupts = Interrupts()
