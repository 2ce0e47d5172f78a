"""Ray: starting or joining it, with token authentication, and the resources of each role.

A run joins the cluster it is told of (`run.ray_address`) or the one whose job it is (`ray job submit` sets
`RAY_ADDRESS`), else it starts a local Ray and ends it again. A local one listens on the loopback interface alone.
It authenticates by token, as the clusters of `cluster/` do: whoever reaches Ray's ports can run code.
"""

import logging
import math
import os
import secrets
import shutil
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from pathlib import Path
from typing import Any

import psutil
import ray
from ray.util.placement_group import PlacementGroup, remove_placement_group
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
from tenacity import RetryCallState, Retrying, stop_after_attempt

from actors.runtime.cpu_settings import cpu_environment, takes_all_cores
from actors.runtime.forks import fork_server
from actors.runtime.ray_internals import ray_constants, ray_worker
from actors.runtime.room import check_room, take_room
from raft_ray.config import Config, RunConfig, TrainingPlan
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError, RaftError
from raft_ray.planning.resources import gpus_needed, required_resources, share_cpus, stages
from raft_ray.storage.files import home, not_linked, writing
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.user_cache import REUSE_VARIABLE
from raft_ray.system import announce
from raft_ray.system.interrupts import interrupts, spared_by_sigterm
from raft_ray.system.machine import GIB, cores, gpu_users, memory
from raft_ray.system.namesakes import check_worker_imports
from raft_ray.system.timeline import close_timeline, note, open_timeline, timed

_TMP = "RAFT_RAY_TMP"
"""Names the temporary folder of a run's actors, in their environment."""
_FOLDER = "RAFT_RAY_FOLDER"
"""The environment variable that holds the driver's working directory."""
CONNECT = 30.0
"""Seconds to reach a cluster's port."""
DEFAULT_STORE_SHARE = 0.3
"""The share of the free memory that Ray gives its object store."""
MAX_START_ATTEMPTS = 3
"""The maximum number of attempts to start a local Ray."""


@contextmanager
def cluster(config: Config, *others: Config, scope: Scope = Scope.ALL, store_bytes: int = 0) -> Iterator[None]:
    """Connects to Ray for the duration of the block.

    A local Ray is started and stopped, and a given cluster is joined and left. An existing connection is kept.

    Args:
        others: the configs of further trainings, which run one at a time.
        scope: the stages that the cluster must have resources for.
        store_bytes: the minimum size of a local object store.

    Raises:
        ConfigError: if the cluster lacks CPUs or GPUs for the roles, or no node fits one of the processes. The message
            names the keys and amounts.
    """
    check_worker_imports()
    ours = not ray.is_initialized()
    fork_server.start_for(config, *others)
    try:
        with timed("starts or joins Ray"):
            claim = start(config, *others, scope=scope, store_bytes=store_bytes)
    except BaseException:
        fork_server.stop()
        raise
    node = ray_worker._global_node
    session = Path(node.get_session_dir_path()) if ours and node is not None and node.is_head() else None
    try:
        yield
    finally:
        if ours:
            ray.shutdown()
            fork_server.stop()
        elif claim:
            remove_placement_group(claim)
    if session:  # Ray's logs are not needed after a successful run: our actors log to the run folder.
        shutil.rmtree(session, ignore_errors=True)
        if (latest := session.with_name("session_latest")).is_symlink() and not latest.exists():
            latest.unlink()


def address_of(run: RunConfig) -> str | None:
    """The address of the cluster that a run joins; none where it starts a local Ray."""
    named = run.ray_address
    # As in Ray, the variable takes precedence over `auto`.
    return (os.environ.get("RAY_ADDRESS") or named) if named in (None, "auto") else named


def is_on_cluster(config: RunConfig) -> bool:
    """Returns whether the run joins a cluster, or its caller has joined one with several nodes."""
    return bool(address_of(config)) or (ray.is_initialized() and len(ray.nodes()) > 1)


def start(config: Config, *others: Config, scope: Scope = Scope.ALL, store_bytes: int = 0) -> PlacementGroup | None:
    """Joins the configured Ray cluster or starts a local Ray, and checks that it has enough CPUs and GPUs.

    On a shared cluster, returns the placement group that tells other runs what this one needs; otherwise None.
    """
    address = address_of(config.run)
    key = "run.ray_address" if address == config.run.ray_address else "RAY_ADDRESS"
    if address and address.startswith("ray://"):
        raise ConfigError(
            f"{key}={address}: Ray Client cannot run stage 1, and would leave the run's files on the cluster; join "
            "that at HOST:6379 from one of its machines, or submit the run to it (`ray job submit`)"
        )
    needs = [stage for each in (config, *others) for stage in stages(each, scope)]
    cpus, gpus = required_resources(needs)
    if not address:
        mode = os.environ.get("RAY_AUTH_MODE", "token")
        if mode != "token":
            raise ConfigError(f"RAY_AUTH_MODE={mode}: a local Ray starts only with token authentication; unset it")
        # Unset, Ray itself turns tokens on for a new local cluster.
    # Ray Train looks at its workers every 2 s by itself: a checkpoint, and the end of training, would wait so long.
    os.environ.setdefault("RAY_TRAIN_HEALTH_CHECK_INTERVAL_S", "0.5")
    if ray.is_initialized():
        return _take_room([config, *others], scope, shared=bool(address))
    if gpus and not address:
        import torch

        check_room(needs, [{"CPU": cpus, "GPU": torch.cuda.device_count()}])
        if users := gpu_users(max(map(gpus_needed, needs))):  # Ray does not know about these processes.
            fix = "where the memory is too little for both, name free GPUs in CUDA_VISIBLE_DEVICES"
            print(f"GPUs of this run are in use by {', '.join(users)}; {fix}", file=sys.stderr)
    # Ray's and Ray Data's notices would break up the progress bars; errors reach us as exceptions.
    logging.getLogger("ray").setLevel(logging.ERROR)
    common: dict[str, Any] = {"log_to_driver": False, "configure_logging": False}
    try:
        if address:
            check_address(address, key)
            ray.init(address=address, **common)
            if is_open(ray.get_runtime_context().gcs_address):
                fix = "start it with RAY_AUTH_MODE=token"
                print(f"{key}={address}: asks for no token, so whoever reaches it can run code; {fix}", file=sys.stderr)
        else:
            # Saves a process per training that watches for preempted nodes; a local node ends with the run.
            os.environ.setdefault("RAY_TRAIN_ENABLE_PREEMPTION_WATCHER", "0")
            # Ray would first start a worker per core, none of which has the environment that our actors need.
            os.environ.setdefault("RAY_prestart_worker_first_driver", "0")
            # Ray would measure every process again and again for a dashboard that a local run does not have.
            os.environ.setdefault("REPORTER_UPDATE_INTERVAL_MS", "600000")
            os.environ.setdefault("SCAN_EVENT_DIR_INTERVAL_SECONDS", "3600")
            # Ray's workers would run at nice 15, and get a thirtieth of a core beside any other busy program.
            os.environ.setdefault("RAY_worker_niceness", "0")
            # Workers are spared by SIGTERM, so the raylet need not wait for its effect before it kills one.
            os.environ.setdefault("RAY_kill_worker_timeout_milliseconds", "100")
            private_token()
            # CPUs are logical: roles that take turns share the cores, so a laptop need not have one for each. Stage 1's
            # engines, whose memory no plan counts, get no more.
            trainings = (stage for each in (config, *others) for stage in stages(each, Scope.TRAIN))
            logical = config.run.local_cpus or max(cores(), math.ceil(required_resources(trainings)[0]))
            with loopback(), without_uv_hook(), fork_server.serving():
                # The dashboard would take most of a GB, a dozen processes and a port.
                _start_local(
                    num_cpus=logical, include_dashboard=False, object_store_memory=store_size(store_bytes), **common
                )
            private_token()
    except (ConnectionError, RuntimeError, ValueError) as error:  # A version mismatch, or an invalid address.
        own = "for a Ray of this machine's own set run.ray_address=null, and unset RAY_ADDRESS"
        raise RaftError(f"{key}={address}: cannot be joined ({error}); {own}") from error
    except SystemExit:
        # From a handler of SIGTERM that Ray has set meanwhile.
        raise interrupts.arrived(signal.SIGTERM) from None
    finally:
        interrupts.install()
    return _take_room([config, *others], scope, shared=bool(address))


def _take_room(configs: list[Config], scope: Scope, *, shared: bool) -> PlacementGroup | None:
    grows = configs[0].run.wait_for_nodes
    if shared and not grows and Scope.TRAIN in scope:
        share_cpus(configs, sum(node["Resources"].get("CPU", 0) for node in ray.nodes() if node["Alive"]))
    return take_room([stage for each in configs for stage in stages(each, scope)], shared=shared, grows=grows)


def store_size(needed: int) -> int | None:
    """Returns the bytes of a local object store that holds `needed`, or None if Ray's default is to be taken."""
    _, free = memory()
    default = DEFAULT_STORE_SHARE * free
    if needed <= default or not os.path.isdir("/dev/shm"):
        return None
    possible = int(min(0.95 * shutil.disk_usage("/dev/shm").free, 0.8 * free))
    if possible < needed:
        print(
            f"the object store needs {needed / GIB:.1f} GiB, and shared memory has room for {possible / GIB:.1f}, so "
            "weights may spill to disk; free some memory, or enlarge /dev/shm (docker run --shm-size)",
            file=sys.stderr,
        )
    return min(needed, possible) if possible > default else None


def _start_local(**options: Any) -> None:
    """Start a local Ray, which gives its processes 30 seconds to come up: on a busy machine they may need several
    starts. Raises `RaftError` after `MAX_START_ATTEMPTS`."""
    ours = set(psutil.Process().children(recursive=True))

    def clear(failed: RetryCallState) -> None:
        ray.shutdown()  # This misses the processes of a failed start.
        left = set(psutil.Process().children(recursive=True)) - ours
        for process in left:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(left, timeout=10)
        if failed.attempt_number < MAX_START_ATTEMPTS:
            print(
                f"Ray has not started; trying again ({failed.attempt_number + 1} of {MAX_START_ATTEMPTS})",
                file=sys.stderr,
            )

    try:
        # `local`: also where another cluster runs on this machine, which Ray would otherwise join.
        with spared_by_sigterm():
            Retrying(stop=stop_after_attempt(MAX_START_ATTEMPTS), after=clear, reraise=True)(
                ray.init, address="local", **options
            )
    except Exception as error:  # Ray raises a bare `Exception` if its processes do not start in time.
        reason = " ".join(str(error).split()) or type(error).__name__
        folder = os.environ.get("RAY_TMPDIR") or tempfile.gettempdir()
        fix = f"try again when the machine is less busy, or look into {folder}/ray"
        if "AF_UNIX path length" in reason:
            fix = f"set RAY_TMPDIR to a folder with a shorter path than {folder}"
        raise RaftError(f"no local Ray has started ({reason}); {fix}") from error
    if node := ray_worker._global_node:
        _end_without_sigterm(node)


def _end_without_sigterm(node: Any) -> None:
    """Makes the shutdown of a local Ray kill its processes at once, since they block SIGTERM.

    A killed raylet leaves its agents, which would try for a minute to report its death, so they are killed too.
    """
    (raylet,) = node.all_processes[ray_constants.PROCESS_TYPE_RAYLET]
    agents, end = psutil.Process(raylet.process.pid).children(), node.kill_all_processes

    def kill(**options: Any) -> None:
        end(**options | {"allow_graceful": False})
        for agent in agents:
            with suppress(psutil.NoSuchProcess):
                agent.kill()

    node.kill_all_processes = kill


@contextmanager
def loopback() -> Iterator[None]:
    """Makes a Ray instance that is started inside the `with` block accept connections from this machine only.

    All its ports use the loopback address, including those that ask for no token. `ray.init` replaces a loopback
    address by the host's unless clusters are switched off, as they are on macOS, so the block switches them off.
    """
    before, ray_constants.ENABLE_RAY_CLUSTER = ray_constants.ENABLE_RAY_CLUSTER, False
    try:
        yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


@contextmanager
def without_uv_hook() -> Iterator[None]:
    """Makes `ray.init` inside the `with` block ignore that this process was started by `uv run`.

    Ray would otherwise upload the working directory and start each worker through uv, which builds another environment
    and bypasses the fork server. A user's own value of `RAY_ENABLE_UV_RUN_RUNTIME_ENV` is respected.
    """
    before = ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV
    if "RAY_ENABLE_UV_RUN_RUNTIME_ENV" not in os.environ:  # Ray has read the variable when it was imported.
        ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = False
    try:
        yield
    finally:
        ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = before


def is_local() -> bool:
    """Whether the Ray that this process has joined is one that listens on the loopback interface alone."""
    address: str = ray.get_runtime_context().gcs_address  # No other machine can join a loopback address.
    return address.startswith("127.0.0.1:")


def is_open(address: str) -> bool:
    """Returns whether the cluster at HOST:PORT answers a call without a token."""
    return _status(address, CONNECT) == "OK"


def is_up() -> bool:
    """Whether the head of the Ray that this process has joined answers. After a SIGTERM its port stays open and its
    actors answer, and Ray's own calls wait a minute for it and then end this process."""
    return _status(ray.get_runtime_context().gcs_address, 5) not in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")


def _status(address: str, timeout: float) -> str:
    """Calls the Ray head at `address` without an authentication token, and returns the gRPC status, such as `OK`."""
    import grpc

    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/ray.rpc.NodeInfoGcsService/GetClusterId").future(b"", timeout=timeout)
        return str(call.code().name)


def private_token() -> None:
    """Let nobody else read the user's Ray token: Ray writes its file for everybody."""
    folder = home("~/.ray")
    with suppress(OSError):
        folder.mkdir(mode=0o700, exist_ok=True)
        (folder / "auth_token").chmod(0o600)


def check_address(address: str, key: str) -> None:
    """Checks that something listens at a Ray cluster's address. Ray itself would wait for minutes.

    Args:
        key: the config key, variable or option that gave the address, for messages.

    Raises:
        ConfigError: if it is a dashboard's address.
        RaftError: if nothing answers within `CONNECT` seconds.
    """
    if address.startswith(("http://", "https://")):
        raise ConfigError(
            f"{key}={address}: that is a dashboard, for `ray job submit`; a run joins a cluster at HOST:6379, or "
            "starts its own Ray where the address is left out (`env -u RAY_ADDRESS raft-ray ...`)"
        )
    host, _, port = address.removeprefix("ray://").rpartition(":")
    if not host or not port.isdigit():
        return  # such as `auto`, which Ray looks up
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT).close()
    except OSError as error:
        raise RaftError(f"{key}={address}: nobody answers there within {CONNECT:g} s ({error})") from error


def actor_options(
    *,
    num_cpus: float,
    num_gpus: float,
    threads: int | None,
    overlapped: bool = False,
    keep_memory: bool = False,
) -> dict[str, Any]:
    """Returns the resources and environment of an actor or task, for `.options(...)` or `ray_remote_args`.

    Args:
        threads: the number of torch's CPU threads; None uses all cores.
        overlapped: other roles compute at the same time on the same cores.
        keep_memory: a CPU process keeps freed memory, for models that make the same allocations at every step.
    """
    env = {
        "OMP_NUM_THREADS": str(threads or cores()),
        "TOKENIZERS_PARALLELISM": "false",
        "HF_HUB_DISABLE_PROGRESS_BARS": "1",
        "DS_ACCELERATOR": "cpu" if num_gpus == 0 else "cuda",
        # Ray would leave all of a node's GPUs in sight of a process that has asked for none.
        "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "1",
        _FOLDER: os.getcwd(),
    }
    if num_gpus == 0:
        env |= cpu_environment(overlapped=overlapped, keep_memory=keep_memory)
    if ray.is_initialized() and is_local():
        env |= {"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
    passed_on = ("RAFT_RAY_CACHE", REUSE_VARIABLE, _TMP, announce.VARIABLE)
    env |= {name: os.environ[name] for name in passed_on if name in os.environ}
    return {"num_cpus": num_cpus, "num_gpus": num_gpus, "runtime_env": {"env_vars": env}}


def no_cpu_options() -> dict[str, Any]:
    """Returns Ray options for an actor or task without a model. It reserves no CPU, since vLLM engines may hold all."""
    return actor_options(num_cpus=0, num_gpus=0, threads=1)


def sized_by(section: Any, **how: bool) -> dict[str, Any]:
    """Returns Ray actor options with the CPUs, GPUs and threads of a config section (`rollout`, `teacher`,
    `learner`)."""
    how = {"keep_memory": True} | how
    return actor_options(num_cpus=section.num_cpus, num_gpus=section.num_gpus, threads=section.threads, **how)


def role_options(plan: TrainingPlan, role: str) -> dict[str, Any]:
    """Returns Ray actor options for a stage 2 role: `rollout`, `teacher` or `learner`."""
    return sized_by(getattr(plan, role), overlapped=plan.sync.max_staleness > 0 and not samples_in_bursts(plan))


def samples_in_bursts(plan: TrainingPlan) -> bool:
    """Returns whether sampling and training alternate, with vLLM generating several steps' responses at once.

    An engine and a learner that compute on the same cores or the same GPU gain nothing by overlapping, whereas a larger
    batch samples faster.
    """
    is_beside_learner = plan.shares_gpus and plan.learner.num_gpus > 0 and plan.max_colocated_rollouts > 0
    shares_gpu = plan.has_one_rollout_actor and is_beside_learner
    return plan.merges_steps and (shares_gpu or takes_all_cores(plan)) and ray.is_initialized() and is_local()


def enter_folder() -> None:
    """Changes to the driver's working directory, if this node has it, so that the config's relative paths work.

    A cluster's processes otherwise run in the directory where it was started.
    """
    with suppress(KeyError, OSError):
        os.chdir(os.environ[_FOLDER])


def use_threads(threads: int | None) -> None:
    """Sets torch's CPU thread count. None uses all cores of this node, which need not be the driver's."""
    import torch

    torch.set_num_threads(threads or cores())


@contextmanager
def starting_threads(threads: int | None) -> Iterator[None]:
    """Limits torch to a third of the CPU cores inside the context, and gives it all cores afterwards.

    If `threads` is given, that count is used throughout.

    Engine, teacher and learner start at the same time. With all cores each, their threads would spin while they wait
    for one another's cores.
    """
    use_threads(threads or max(1, cores() // 3))
    yield
    use_threads(threads)


def log_to_file(run_dir: Path, name: str) -> None:
    """Send this process's stdout, stderr and logging to `RUN/logs/NAME.log`, so that the terminal stays readable. On a
    node that does not see the run folder the file is made there at the same path. Enters the driver's folder. Raises
    `RaftError` where it cannot be written."""
    enter_folder()
    folder = run_dir / "logs"
    with writing(f"{folder} on {here()}"):
        folder.mkdir(parents=True, exist_ok=True)
        with not_linked(folder / f"{name}.log").open("ab") as log:
            os.dup2(log.fileno(), 1)
            os.dup2(log.fileno(), 2)
    open_timeline(folder, name)
    note("its process has started", time.time() - psutil.Process().create_time())
    if run := os.environ.get(_TMP):
        # What torch compiles stays for the next run.
        os.environ.setdefault("TORCHINDUCTOR_CACHE_DIR", f"{tempfile.gettempdir()}/torchinductor_{os.getuid()}")
        tmp = Path(tempfile.gettempdir()) / run
        tmp.mkdir(mode=0o700, exist_ok=True)
        if tmp.stat().st_uid != os.getuid():
            raise RaftError(f"{tmp}: it belongs to another user; set TMPDIR to a folder of your own")
        os.environ["TMPDIR"] = tempfile.tempdir = str(tmp)


@contextmanager
def notices_logged(run_dir: Path) -> Iterator[None]:
    """For the block Ray's notices, which C++ code writes to this process's stderr, go to `RUN/logs/driver.log` and not
    between the progress bars. What Python writes there stays on the terminal. The driver's timeline is open, too."""
    folder = run_dir / "logs"
    folder.mkdir(exist_ok=True)
    path = not_linked(folder / "driver.log")
    open_timeline(folder, "driver")
    note("the run's stages begin, counted from the start of its process", time.time() - psutil.Process().create_time())
    before, terminal = os.dup(2), sys.stderr
    with suppress(OSError):  # The stream may have no file descriptor.
        if terminal.fileno() == 2:  # Never closed: loggers created in the block keep using it.
            terminal = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace")
    with path.open("a") as log, redirect_stderr(terminal):
        os.dup2(log.fileno(), 2)
        try:
            yield
        finally:
            os.dup2(before, 2)
            os.close(before)
            note("the run's stages have ended")
            close_timeline()


@contextmanager
def own_tmp(run_dir: Path) -> Iterator[None]:
    """Gives actors that call `log_to_file` a per-run temporary folder on their node, and removes it after the block.

    Other nodes are cleaned only on success. Actors end by a signal, so the temporary files of vLLM and multiprocessing
    would otherwise stay.
    """
    os.environ[_TMP] = f"raft-ray-tmp-{text_hash(f'{os.getuid()} {run_dir}')[:12]}"
    try:
        yield
        if not is_local():
            task = ray.remote(_remove_tmp)
            nodes = [node["NodeID"] for node in ray.nodes() if node["Alive"]]
            done = [task.options(num_cpus=0, **on_node(node)).remote(os.environ[_TMP]) for node in nodes]
            ray.wait(done, num_returns=len(done), timeout=60)
    finally:
        _remove_tmp(os.environ.pop(_TMP))


def _remove_tmp(name: str) -> None:
    shutil.rmtree(Path(tempfile.gettempdir()) / name, ignore_errors=True)


def named(name: str) -> dict[str, Any]:
    """Returns Ray options that give an actor `name` in the dashboard, with a suffix, since Ray refuses one twice."""
    return {"name": f"{name} #{secrets.token_hex(4)}"}


def on_node(node: str | None = None) -> dict[str, Any]:
    """Returns Ray options that pin an actor or task to the node with this id, by default the current node."""
    place = NodeAffinitySchedulingStrategy(node or ray.get_runtime_context().get_node_id(), soft=False)
    return {"scheduling_strategy": place}


def here() -> str:
    """This process's host, for messages."""
    return socket.gethostname()
