"""The command line in a process of its own, which a test sends a signal when the run comes to a chosen state."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
from listener import Listener, Rule, Said

from raft_ray.system.announce import VARIABLE

SERVER = Path(__file__).parent / "with_forks.py"


def begun(*arguments: str, socket: Path, forked: bool = False) -> subprocess.Popen[str]:
    """The command in a process group of its own, which a terminal would send its Ctrl-C to.

    Args:
        forked: Ray's workers come from the test process's fork server; else the run starts its own, as a user's does.
    """
    environment = {key: value for key, value in os.environ.items() if key != "RAY_ADDRESS"}
    return subprocess.Popen(
        [sys.executable, *([str(SERVER), "raft_ray"] if forked else ["-m", "raft_ray"]), *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        env=environment | {VARIABLE: str(socket), "RAFT_RAY_FORK": str(int(not forked))},
    )


def interrupted(
    arguments: list[str], socket: Path, rule: Rule, number: int, *, forked: bool = False
) -> tuple[subprocess.Popen[str], list[psutil.Process], str]:
    """Send the command a signal at the state of the rule; returns it when it has ended, the processes that it had
    started, and what it wrote to stderr."""
    drivers: list[subprocess.Popen[str]] = []
    started: list[psutil.Process] = []

    def send(said: Said) -> None:
        pid = drivers[0].pid
        children, forks = psutil.Process(pid).children(recursive=True), []
        for process in children:
            with suppress(psutil.NoSuchProcess):  # Ray's idle workers end at any time.
                if (name := process.name()).startswith("fork-"):
                    forks.append(psutil.Process(int(name.removeprefix("fork-"))))
        assert forks
        started.extend(children + forks)
        # A terminal sends its Ctrl-C to the whole group, a supervisor its SIGTERM to the one process.
        (os.killpg if number == signal.SIGINT else os.kill)(pid, number)
        if said["who"].startswith(("learner", "rollout")):  # Else steps may be taken before the driver stops them.
            listener.hears("interrupt")

    with Listener(socket, rule, act=send, side_by_side=True) as listener:
        drivers.append(begun(*arguments, socket=socket, forked=forked))
        try:
            _, errors = drivers[0].communicate(timeout=500)
        finally:
            drivers[0].kill()
    assert len(listener.killed) == 1, errors
    return drivers[0], started, errors


def outliving(processes: list[psutil.Process], seconds: float = 30) -> list[psutil.Process]:
    """Those that still run after so long. One that has ended counts as gone also where its new parent, which may be
    this test process with its Ray, has not asked for its status."""

    def runs(process: psutil.Process) -> bool:
        try:
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return False

    end = time.monotonic() + seconds
    while (running := [process for process in processes if runs(process)]) and time.monotonic() < end:
        time.sleep(0.1)
    return running
