"""The process that forks templates, which in turn fork workers. See `actors.runtime.forks`."""

import atexit
import gc
import json
import os
import runpy
import shutil
import socket
import sys
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Any

from actors.runtime.forks.preload import has_initialised_cuda, import_environment, import_libraries, import_ray


def _listen(path: Path) -> socket.socket:
    """Returns a socket that accepts connections from the moment at which its file appears."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"{path}.new")
    listener.listen(socket.SOMAXCONN)
    listener.settimeout(0.05)
    os.rename(f"{path}.new", path)
    return listener


def _serve(listener: socket.socket, parent: int, for_gpus: bool, raylet: Path = Path("/proc/self")) -> None:
    """Forks a process for each request on `listener`, for as long as the process `parent` lives.

    The child becomes a Ray worker, or a template: a process that imports Ray and then forks workers itself.

    Args:
        for_gpus: the libraries were imported for a run with GPUs.
        raylet: a folder that exists as long as the raylet lives whose workers are forked.
    """
    # Otherwise each collection in a fork (an engine's start asks for five) would touch, and so copy, all there is.
    gc.freeze()
    # Nor need a fork, when it ends, take back the operators that this process has registered with torch.
    for finalizer in weakref.finalize._registry:  # type: ignore[attr-defined]
        finalizer.atexit = False
    waiting: dict[int, socket.socket] = {}
    templates: set[str | None] = set()
    while os.getppid() == parent and (waiting or raylet.exists()):
        while waiting or templates:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                break
            if pid == 0:
                break
            if client := waiting.pop(pid, None):
                with client, suppress(OSError):
                    client.sendall(str(os.waitstatus_to_exitcode(status)).encode())
        try:
            client, _ = listener.accept()
        except TimeoutError:
            continue
        client.setblocking(True)
        try:
            request, files = _received(client)
        except EOFError, OSError:
            client.close()  # Its process was killed before it had said what it wants.
            continue
        template = request.get("template")
        if template in templates or (for_gpus and not template and _has_model_on_cpu(request["environment"])):
            for file in files:
                os.close(file)
            client.close()
            continue
        # The template's socket exists before its imports, so that clients queue there and notice if it dies.
        template_listener, own = _listen(Path(template)) if template else None, os.getpid()
        pid = os.fork()
        if pid == 0:
            for other in (listener, client, *waiting.values()):
                other.close()
            if template_listener:
                _become_template(template_listener, own, for_gpus, request["environment"])
            _become_worker(request, files)
        for file in files:
            os.close(file)
        if template_listener:
            template_listener.close()
            templates.add(template)
            client.close()
        else:
            waiting[pid] = client
            with suppress(OSError):
                client.sendall(f"{pid}\n".encode())


def _has_model_on_cpu(environment: dict[str, str]) -> bool:
    """Returns whether a worker has the settings for a model on the CPU, which glibc reads only as a process starts.

    In a run with GPUs such a worker is not forked, and starts by itself.
    """
    return environment.get("DS_ACCELERATOR") == "cpu" and "MALLOC_TRIM_THRESHOLD_" in environment


def _received(client: socket.socket) -> tuple[dict[str, Any], list[int]]:
    data, files, _, _ = socket.recv_fds(client, 1 << 20, maxfds=3)
    while not data.endswith(b"\n"):
        if not (more := client.recv(1 << 20)):
            raise EOFError
        data += more
    return json.loads(data), files


def _become_template(listener: socket.socket, parent: int, for_gpus: bool, environment: dict[str, str]) -> None:
    """Turns this forked process into a server that imports Ray once and forks a Ray worker for each request.

    Requests arrive on the socket `listener`. The function never returns.
    """
    try:
        os.environ.clear()
        os.environ.update(import_environment(environment, for_gpus=for_gpus))
        import_ray(for_gpus=for_gpus)
        if not (for_gpus and has_initialised_cuda()):
            _serve(listener, parent, for_gpus, Path("/proc", environment["RAY_RAYLET_PID"]))
    finally:
        os._exit(0)


def _become_worker(request: dict[str, Any], files: list[int]) -> None:
    """Turns this fork into the Ray worker that `request` describes. Never returns."""
    code = 1
    try:
        # Raylet kills the process group of a worker that ends.
        os.setpgid(0, 0)
        for target, file in enumerate(files):
            os.dup2(file, target)
            os.close(file)
        os.chdir(request["folder"])
        os.environ.clear()
        os.environ.update(request["environment"])
        import numpy as np
        import torch

        gc.enable()
        np.random.seed()
        torch.set_num_threads(int(os.environ.get("OMP_NUM_THREADS", "1")))
        script, *_ = sys.argv = request["command"]
        sys.path.insert(0, str(Path(script).parent))
        runpy.run_path(script, run_name="__main__")
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        with suppress(BaseException):
            atexit._run_exitfuncs()
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(code)


def _main(path: Path, parent: int, for_gpus: bool) -> None:
    gc.disable()  # Imports create no garbage worth collecting.
    import_libraries(for_gpus=for_gpus)
    if not (for_gpus and has_initialised_cuda()):
        _serve(_listen(path), parent, for_gpus)
    shutil.rmtree(path.parent, ignore_errors=True)  # The driver may have been killed before it could clean up.
    os._exit(0)


if __name__ == "__main__":
    _main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "gpu")
