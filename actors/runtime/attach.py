"""How another process finds a run that is going on: `raft-ray status` and `raft-ray scale`.

While a method trains, its run folder holds `cluster.json` with the address of the Ray cluster and the name of the
pipeline actor, and what `scale` has asked for. No token is in it: Ray takes that from where it keeps it
(`RAY_AUTH_TOKEN`, or the user's token file), and hands it to the address. A run folder may be another person's, so that
address must be known from elsewhere, too.
"""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout
from pathlib import Path
from typing import Any

import psutil

from raft_ray.errors import RaftError
from raft_ray.storage.files import write_whole
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.json_files import read_json

NAMESPACE = "raft-ray"
STARTING_AGAIN = "the pipeline actor and the learners are starting again; ask in a minute"
_FILE = "cluster.json"
_TIMEOUT = 60.0


def actor_name(run_dir: Path) -> str:
    """Name of the pipeline actor that trains in `run_dir`."""
    return f"pipeline-{text_hash(str(run_dir))[:16]}"


@contextmanager
def reachable(run_dir: Path) -> Iterator[None]:
    """Keeps `cluster.json` in the run folder during the block, so that `status` and `scale` can find the run."""
    import ray

    address = ray.get_runtime_context().gcs_address
    write_whole(run_dir / _FILE, json.dumps({"address": address, "pipeline": actor_name(run_dir)}))
    try:
        yield
    finally:
        forget(run_dir)


def forget(run_dir: Path) -> None:
    """Remove `cluster.json`, which a driver that was killed leaves behind."""
    (run_dir / _FILE).unlink(missing_ok=True)


def note_scale(run_dir: Path, rollouts: int) -> None:
    """Keep the number of rollout actors that was asked for, for a pipeline actor that starts again."""
    if (path := run_dir / _FILE).exists():
        write_whole(path, json.dumps(read_json(path) | {"rollouts": rollouts}))


def noted_scale(run_dir: Path) -> int | None:
    """Returns the number of rollout actors last requested by `raft-ray scale` in this training, or None."""
    return read_json(path).get("rollouts") if (path := run_dir / _FILE).exists() else None


def trains(run: Path) -> bool:
    """Returns whether a training in a run folder has said how to reach it. It may have been killed since."""
    return bool(_records(run))


def _records(run: Path) -> list[Path]:
    return [path for path in (run / _FILE, *sorted(run.glob(f"methods/**/{_FILE}"))) if path.exists()]


def find(run: Path) -> Path:
    """Returns the `cluster.json` of the active training in a run folder, which may be a baseline's or a comparison's.

    Raises:
        RaftError: if nothing is training there.
    """
    if not (found := _records(run)):
        raise RaftError(f"{run}: nothing trains in this run folder at the moment; stage 2 alone can be asked")
    return found[0]


def is_known(address: str) -> bool:
    """Returns whether a cluster address is trusted: it is `RAY_ADDRESS`, or a local Ray process of this user uses
    it."""
    ours = (process.info for process in psutil.process_iter(["uids", "cmdline"]) if process.info["uids"])
    own = (" ".join(info["cmdline"] or []).split() for info in ours if info["uids"].real == os.getuid())
    return address == os.environ.get("RAY_ADDRESS") or any(f"--gcs-address={address}" in command for command in own)


def ask(run: Path, method: str, *arguments: Any, address: str | None = None) -> dict[str, Any]:
    """Joins a running training's cluster, calls `PipelineActor.status` or `scale`, and returns the result.

    Args:
        address: overrides the recorded cluster address, for example from another network.

    Raises:
        RaftError: if nothing is training, the cluster is unknown or does not answer, or the pipeline raises it.
    """
    found = find(run)
    record = read_json(found)
    if "ray" not in sys.modules:
        os.environ.setdefault("RAY_AUTH_MODE", "token")
    import ray

    from actors.runtime.cluster import check_address, loopback, without_uv_hook
    from actors.runtime.remote import get

    ours = not ray.is_initialized()
    where = address or str(record["address"])
    if ours and not address and not is_known(where):
        raise RaftError(
            f"{found}: names a Ray cluster at {where}, to which no Ray of yours on this machine belongs: the run was "
            f"killed, and goes on with --resume, or is elsewhere; to send your Ray token there, add --address {where}"
        )
    # Ray prints a cluster's warnings to stdout, where the answer belongs.
    with redirect_stdout(sys.stderr):
        try:
            if ours:
                check_address(where, "--address" if address else str(found))
                with without_uv_hook(), loopback() if where.startswith("127.0.0.1:") else nullcontext():
                    ray.init(address=where, log_to_driver=False, configure_logging=False)
            pipeline = ray.get_actor(record["pipeline"], namespace=NAMESPACE)
        except (ConnectionError, ValueError) as error:
            raise RaftError(
                f"{run}: its Ray cluster at {where} does not answer, or the run has ended; see {found}"
            ) from error
        else:
            try:
                return dict(get(getattr(pipeline, method).remote(*arguments), _TIMEOUT, f"{run}: its pipeline"))
            except RaftError as error:
                if isinstance(error.__cause__, ray.exceptions.ActorUnavailableError):
                    raise RaftError(STARTING_AGAIN) from error
                raise
        finally:
            if ours:
                ray.shutdown()
