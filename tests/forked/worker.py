"""In the place of Ray's `default_worker.py`: asks a template for a fork that runs Ray's, and ends as that ends."""

import array
import json
import os
import socket
import sys
import time
import zlib

LATER = ("RAY_TRAIN_", "RAY_ACCEL_ENV_", "RAY_WARN_")
"""Variables that need no template of their own: Ray reads them after its import."""


def main(arguments: list[str]) -> None:
    command = [os.environ["RAFT_RAY_TEST_RAYS_WORKERS"] + "/default_worker.py", *arguments]
    request = {"command": command, "environment": dict(os.environ), "folder": os.getcwd()}
    with socket.socket(socket.AF_UNIX) as template:
        template.connect(_template())
        files = array.array("i", [0, 1, 2])
        data = json.dumps(request).encode() + b"\n"
        sent = template.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, files)])
        template.sendall(data[sent:])
        with template.makefile() as said:
            # This process's name, by which tests find the fork.
            with open("/proc/self/comm", "w") as name:
                name.write(f"fork-{said.readline().strip()}")
            code = int(said.readline() or "1")
    if code < 0:
        os.kill(os.getpid(), -code)
    sys.exit(code)


def _template() -> str:
    """The socket of the template that has imported Ray with the variables of this process."""
    server = os.environ["RAFT_RAY_TEST_FORKS"]
    read = sorted(each for each in os.environ.items() if each[0].startswith("RAY_") and not each[0].startswith(LATER))
    path = f"{server}.{zlib.crc32(repr(read).encode()):08x}"
    if not os.path.exists(path):
        with socket.socket(socket.AF_UNIX) as asked:
            asked.connect(server)
            asked.sendall(json.dumps({"template": path, "environment": dict(os.environ)}).encode() + b"\n")
        while not os.path.exists(path):
            time.sleep(0.02)
    return path


if __name__ == "__main__":
    main(sys.argv[1:])
