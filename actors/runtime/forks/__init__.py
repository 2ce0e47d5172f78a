"""Starts the workers of a local Ray as forks of a process that has imported torch, vLLM and DeepSpeed already.

A run starts a dozen worker processes, and each would spend many seconds on the same imports. Forked workers are killed
and restarted like any others; only their parent differs.

```
raylet ──starts──► setup_worker.py ──► worker_proxy.py ──socket──► template ──forks──► the worker
                   stays, and ends as the worker ends                 ▲
                                                         server ──forks, one for each job
```

The server has imported everything but Ray, whose core reads its environment on import. A template has also imported
Ray, with the variables of one raylet's workers for one job. If either fails, workers start in Ray's usual way.

A process that has initialised CUDA cannot be forked. So the server of a run with GPUs leaves vLLM out, and it and its
templates ask the CUDA driver whether an import has done that before they fork.
"""

import atexit
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import wraps
from pathlib import Path
from typing import Any

from actors.runtime.cpu_settings import cpu_environment, takes_all_cores
from actors.runtime.forks.preload import import_environment
from actors.runtime.forks.worker_proxy import SCRIPTS_VARIABLE, SOCKET_VARIABLE
from raft_ray.config import Config
from raft_ray.system.interrupts import spared_by_sigterm
from raft_ray.system.machine import cores
from raft_ray.system.timeline import timed

SWITCH_VARIABLE = "RAFT_RAY_FORK"
"""Setting this environment variable to 0 makes every worker start by itself."""
START_SECONDS = 300
_HERE = Path(__file__).parent


class ForkServer:
    """Starts and stops a process that imports torch and vLLM once, so that Ray workers can be forked quickly."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._socket = Path()
        self._for_gpus = False

    def start_for(self, *configs: Config) -> None:
        """Starts the process from which Ray workers are forked, if `configs` will use a new local Ray.

        A process that is running already is kept if it was started for the same kind of device.
        """
        has_ray = "ray" in sys.modules and sys.modules["ray"].is_initialized()
        joins = has_ray or os.environ.get("RAY_ADDRESS") or configs[0].run.ray_address
        if joins or sys.platform != "linux" or os.environ.get(SWITCH_VARIABLE) == "0":
            return
        for_gpus = any(map(_uses_gpus, configs))
        if for_gpus != self._for_gpus:
            self.stop()
        if self._process is not None:
            return
        if for_gpus:
            self.start({"OMP_NUM_THREADS": str(cores())}, for_gpus=True)
        else:
            # glibc and libgomp read their variables once, so that all workers inherit the server's.
            variables = cpu_environment(overlapped=any(map(_overlaps, configs)), keep_memory=True)
            self.start(variables | {"OMP_NUM_THREADS": str(cores())})

    def start(self, variables: dict[str, str], *, for_gpus: bool = False) -> None:
        """Launches the process from which Ray workers are forked, with the extra environment `variables`.

        It does not wait for the process to import its libraries.
        """
        # Whoever reaches the socket can run code, and only this user can enter the folder.
        self._socket = Path(tempfile.mkdtemp(prefix="raft-ray-forks-"), "socket")
        modules = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(_HERE.parents[2])]))
        self._for_gpus = for_gpus
        arguments = str(self._socket), str(os.getpid()), "gpu" if for_gpus else "cpu"
        with spared_by_sigterm():
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", f"{__name__}.server", *arguments],
                env=import_environment(dict(os.environ) | variables | {"PYTHONPATH": modules}, for_gpus=for_gpus),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                process_group=0,  # Ctrl-C is for the driver, which still needs workers for a checkpoint.
            )
        atexit.register(self.stop)

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Makes a local Ray that is started in the context fork its workers from the preloaded server process.

        On exit, it waits until the server has imported its libraries.
        """
        with workers_from(self._socket) if self._process else nullcontext():
            yield
        with timed("waits for the imports of the workers' fork server"):
            serves = self.wait(timeout=START_SECONDS)
        if self._process and not serves:
            print("workers cannot be forked here, so each takes some seconds for its own imports", file=sys.stderr)

    def wait(self, timeout: float = START_SECONDS) -> bool:
        """Waits up to `timeout` seconds for the fork server's imports, and returns whether it can fork workers."""
        deadline = time.monotonic() + timeout
        while self._process and self._process.poll() is None and time.monotonic() < deadline:
            if self._socket.exists():
                return True
            time.sleep(0.05)
        return False

    def stop(self) -> None:
        """Kills the process from which Ray workers are forked, and removes its socket.

        Its per-job helper processes end with it. Workers that were already forked end when Ray shuts down.
        """
        if self._process is not None:
            self._process.kill()
            self._process.wait(timeout=60)
            self._process = None
            shutil.rmtree(self._socket.parent, ignore_errors=True)


@contextmanager
def workers_from(socket: Path) -> Iterator[None]:
    """Patches Ray so that an instance started in the context gets its workers from the fork server at `socket`.

    That server has already imported torch and vLLM, so the workers start quickly.
    """
    from actors.runtime.ray_internals import RayParams, worker_scripts

    usual = RayParams.__init__

    @wraps(usual)
    def with_forks(self: Any, *arguments: Any, **options: Any) -> None:
        usual(self, *arguments, **options)
        self.worker_path, self.setup_worker_path = str(_HERE / "worker_proxy.py"), str(_HERE / "setup_worker.py")
        # Workers log to the run folder, and the monitor would look at all their files ten times a second.
        self.include_log_monitor = False

    os.environ[SOCKET_VARIABLE] = str(socket)
    os.environ[SCRIPTS_VARIABLE] = str(Path(worker_scripts.__file__).parent)
    RayParams.__init__ = with_forks
    try:
        yield
    finally:
        RayParams.__init__ = usual


def _uses_gpus(config: Config) -> bool:
    roles: list[Any] = [config.rollout, config.teacher, config.learner, *config.refine.models.values()]
    return any(role.num_gpus for role in roles)


def _overlaps(config: Config) -> bool:
    """Returns whether a run's processes, such as a vLLM engine and a learner, may compute at the same time."""
    in_turns = config.sync.max_staleness == 0 or (config.plan.merges_steps and takes_all_cores(config.plan))
    return not in_turns or config.refine.actors > 1 or any(model.path for model in config.refine.models.values())


fork_server = ForkServer()
"""The server of the local Ray that `actors.runtime.cluster` starts."""
