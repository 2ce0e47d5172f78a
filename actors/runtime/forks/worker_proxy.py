"""Replaces Ray's `default_worker.py`: asks a template for a fork that runs Ray's script, and ends as the fork ends.

It imports the standard library only, so that it starts at once.
"""

import json
import os
import socket
import sys
import zlib
from contextlib import suppress

SOCKET_VARIABLE = "RAFT_RAY_FORK_SOCKET"
SCRIPTS_VARIABLE = "RAFT_RAY_WORKER_SCRIPTS"
"""Names the folder of Ray's own scripts for workers."""
_READ_LATER = ("RAY_TRAIN_", "RAY_ACCEL_ENV_", "RAY_WARN_")
"""Variables that need no template of their own, because Ray reads them after its import."""


def run_worker(arguments: list[str]) -> None:
    """Runs Ray's worker script in a fork of a process with preloaded libraries, and exits with its exit code.

    If the fork server cannot be reached, the script replaces this process instead.
    """
    command = [os.path.join(os.environ[SCRIPTS_VARIABLE], "default_worker.py"), *arguments]
    request = json.dumps({"command": command, "environment": dict(os.environ), "folder": os.getcwd()}).encode() + b"\n"
    with socket.socket(socket.AF_UNIX) as template, template.makefile() as replies:
        try:
            template.connect(_template())
            sent = socket.send_fds(template, [request], [0, 1, 2])
            template.sendall(request[sent:])
            pid = int(replies.readline())
        except OSError, ValueError:
            os.execv(sys.executable, [sys.executable, *command])
        # `ps` then shows which worker this process stands for.
        with suppress(OSError), open("/proc/self/comm", "w") as name:
            name.write(f"fork-{pid}")
        code = int(replies.readline() or "1")
    if code < 0:
        os.kill(os.getpid(), -code)
    sys.exit(code)


def _template() -> str:
    """Returns the socket path of the process that forks Ray workers with this process's `RAY_*` variables.

    If there is none yet, the fork server is asked to start it.
    """
    server = os.environ[SOCKET_VARIABLE]
    names = sorted(name for name in os.environ if name.startswith("RAY_") and not name.startswith(_READ_LATER))
    path = f"{server}.{zlib.crc32(repr([(name, os.environ[name]) for name in names]).encode()):08x}"
    if not os.path.exists(path):
        with socket.socket(socket.AF_UNIX) as asked:
            asked.connect(server)
            asked.sendall(json.dumps({"template": path, "environment": dict(os.environ)}).encode() + b"\n")
            asked.recv(1)  # The server closes the connection once the socket exists.
    return path


if __name__ == "__main__":
    run_worker(sys.argv[1:])
