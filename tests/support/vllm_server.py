"""Runs a vLLM server on loopback."""

import os
import signal
import subprocess
import time
from contextlib import contextmanager, suppress

import pytest
from http_status import free_port, status_of

LONGEST_START = 300.0
ENVIRONMENT = {
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",
    # More would spin while another process has a core.
    "OMP_NUM_THREADS": "1",
    "VLLM_NO_USAGE_STATS": "1",
    # The model stays in the engine's process, which would else spin while a worker computes.
    "VLLM_ENABLE_V1_MULTIPROCESSING": "0",
    "TORCH_COMPILE_DISABLE": "1",
}


@contextmanager
def serving(command, log):
    """Starts `command` on a free port, and yields the server's base URL once it answers."""
    port = free_port()
    with log.open("wb") as out:
        server = subprocess.Popen(
            [*command, "--port", str(port)],
            env=os.environ | ENVIRONMENT,
            stdout=out,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        _wait_for(f"http://127.0.0.1:{port}/health", server, log)
        yield f"http://127.0.0.1:{port}/v1"
    finally:
        # Its engine is a process of its own, in the same group.
        for number in (signal.SIGTERM, signal.SIGKILL):
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(server.pid, number)
                server.wait(30)


def _wait_for(url, server, log):
    deadline = time.monotonic() + LONGEST_START
    while server.poll() is None and time.monotonic() < deadline:
        with suppress(OSError):
            if status_of(url, None) == 200:
                return
        time.sleep(0.5)
    pytest.fail(f"the server did not start:\n{log.read_text(errors='replace')[-4000:]}")
