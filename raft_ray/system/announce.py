"""A test hook that reports a process's next state to a listener, so that chaos tests can kill it at that point.

Does nothing unless `RAFT_RAY_ANNOUNCE` names a Unix socket. Then every announcement is one JSON line on a connection
of its own, and the process goes on when the listener closes it: a listener that wants to stop it here kills it first.
"""

import json
import os
import socket
from typing import Any

VARIABLE = "RAFT_RAY_ANNOUNCE"


def announce(who: str, state: str, step: int | None = None, **more: Any) -> None:
    """Tells the test listener that actor `who` is about to enter `state`, and blocks until the listener disconnects.

    `more` adds fields to the JSON message. Raises `OSError` if the socket is configured but has no listener.
    """
    path = os.environ.get(VARIABLE)
    if not path:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.connect(path)
        line = {"who": who, "state": state, "step": step, "pid": os.getpid(), **more}
        connection.sendall((json.dumps(line) + "\n").encode())
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(64):
            pass
