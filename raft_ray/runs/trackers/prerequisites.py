"""Checks before a run that each tracker's package and API key are available.

The check uses no network. Its result holds for the calling process and for processes with the same environment.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import find_spec
from os import environ

from raft_ray.config import Tracker
from raft_ray.errors import ConfigError, RaftError
from raft_ray.storage.files import home

SECRETS = (
    *("WANDB_API_KEY", "SWANLAB_API_KEY", "HF_TOKEN", "TRACKIO_WRITE_TOKEN", "TRACKIO_SERVER_URL"),
    *("MLFLOW_TRACKING_PASSWORD", "MLFLOW_TRACKING_TOKEN", "MLFLOW_TRACKING_URI"),
)
"""Environment variables whose values are hidden in messages. The URIs may contain a password."""
_SQL = ("sqlite", "mysql", "postgresql", "mssql")


def check_trackers(trackers: Iterable[Tracker], where: str = "") -> None:
    """Raises `ConfigError` if a tracker's package or API key is missing. The message never shows a key.

    `where` is appended to the message, and names the process that was checked.
    """
    for tracker in trackers:
        for wrong in _wrong(tracker):
            raise ConfigError(f"run.trackers={tracker.value}: {wrong}{where}")


def _wrong(tracker: Tracker) -> Iterator[str]:
    if tracker is not Tracker.tensorboard and find_spec(tracker.value) is None:
        yield f"the package is not installed; pip install 'raft-ray[{tracker.value}]'"
    if tracker is Tracker.wandb and environ.get("WANDB_MODE") not in ("offline", "dryrun", "disabled"):
        yield from _missing("WANDB_API_KEY", ", or WANDB_MODE=offline")
    if tracker is Tracker.swanlab:
        mode = environ.get("SWANLAB_MODE")
        if mode not in ("offline", "local", "disabled"):
            yield from _missing("SWANLAB_API_KEY", ", or SWANLAB_MODE=offline")
        if mode == "local" and find_spec("swanboard") is None:
            yield "SWANLAB_MODE=local needs swanboard; pip install 'swanlab[dashboard]', or set SWANLAB_MODE=offline"
    if tracker is Tracker.mlflow:
        yield from _missing("MLFLOW_TRACKING_URI", " to a server, or to sqlite:////FOLDER/mlflow.db")
        scheme = environ["MLFLOW_TRACKING_URI"].partition(":")[0].partition("+")[0]
        if scheme in _SQL and find_spec("sqlalchemy") is None:
            yield "MLFLOW_TRACKING_URI names a database; pip install 'raft-ray[mlflow]'"
    if tracker is Tracker.trackio:
        if re.search(r"//[^/]*@", environ.get("TRACKIO_SERVER_URL", "")):
            yield "TRACKIO_SERVER_URL has a login, which Trackio prints; leave it out, and set TRACKIO_WRITE_TOKEN"
        if environ.get("TRACKIO_SPACE_ID"):
            yield from _missing("HF_TOKEN", ", or unset TRACKIO_SPACE_ID to keep the metrics on this machine")
        elif "write_token=" not in (server := environ.get("TRACKIO_SERVER_URL", "")) and server:
            yield from _missing("TRACKIO_WRITE_TOKEN", ", or unset TRACKIO_SERVER_URL")


def _logins() -> dict[str, tuple[str, str]]:
    """Returns, by key variable, the file that the tool's login command writes and a text that the file must contain."""
    hub = environ.get("HF_HOME", f"{environ.get('XDG_CACHE_HOME', '~/.cache')}/huggingface")
    wandb = re.sub(r".*//|[:/].*", "", environ.get("WANDB_BASE_URL", "wandb"))
    return {
        "WANDB_API_KEY": (environ.get("NETRC", "~/.netrc"), wandb),
        "SWANLAB_API_KEY": (f"{environ.get('SWANLAB_ROOT', '~/.swanlab')}/.netrc", ""),
        "HF_TOKEN": (environ.get("HF_TOKEN_PATH", f"{hub}/token"), ""),
    }


def _missing(name: str, instead: str) -> Iterator[str]:
    if environ.get(name, "").strip():
        return
    with suppress(OSError, KeyError, RaftError):
        path, beside = _logins()[name]
        if beside in home(path).read_text(errors="replace"):
            return
    yield f"{name} is not set; set it in the environment{instead}"
