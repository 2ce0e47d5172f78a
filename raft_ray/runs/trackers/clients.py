"""Wraps each tracker's client in a common interface, and names the runs and metrics.

A tracker's package is imported when its client is opened, and heeds variables of its own (`WANDB_MODE`, `TRACKIO_DIR`).
"""

import re
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from os import environ
from pathlib import Path
from typing import Any, Literal

import yaml

from raft_ray.config import Config, Tracker, settings

PROJECT = "raft-ray"
"""The project name that is used unless the environment sets another."""

Outcome = Literal["finished", "interrupted", "failed"]
"""How a training has ended."""


@dataclass(frozen=True)
class TrackedRun:
    """The id, name, group and config under which a training appears in an experiment tracker such as W&B."""

    folder: Path
    id: str
    """An id that is stable for the life of the folder, so that a resumed run continues in the tracker's run."""
    name: str
    group: str
    """The name of the run folder that a comparison's trainings, or a run's methods, have in common."""
    config: Mapping[str, Any]
    """The config by dotted key. Values from the environment appear as unresolved references."""

    @classmethod
    def of(cls, config: Config, folder: Path, run_id: str) -> TrackedRun:
        """Describes the training in `folder`, which is a run folder or lies in a run folder's `methods/`."""
        parts = folder.absolute().parts
        below = (at for at, part in enumerate(parts) if part == "methods" and Path(*parts[:at], "config.yaml").exists())
        at = max(below, default=len(parts))
        seed = f"seed{config.run.seed}"
        place = [part for part in parts[at + 1 :] if part != seed] or [config.distill.method.value]
        return cls(folder, run_id, "-".join([parts[at - 1], *place, seed]), parts[at - 1], settings.flatten(config))

    def opening(self, project: str, **more: Any) -> dict[str, Any]:
        """Returns the arguments for a W&B-style `init`. `project` is the environment variable with the project name."""
        where = environ.get(project, PROJECT)
        own = {"name": self.name, "group": self.group, "config": dict(self.config)}
        return {"project": where, "resume": "allow", **own, **more}

    def remove(self, pattern: str) -> None:
        """Deletes the run folder's subfolders that match the glob `pattern`, such as a tracker's old offline logs."""
        for old in self.folder.glob(pattern):
            shutil.rmtree(old)


class TrackerClient:
    """The interface of a tracker's client. Every method may raise any error of the tracker's package.

    The constructor creates `run`, or resumes it if the tracker knows its id. `first` is the first step to be logged.
    """

    DESTINATION: tuple[str, ...] = ()
    """The environment variables that say where its runs go."""

    @classmethod
    def destination(cls) -> dict[str, str]:
        """Returns the environment variables that select the tracker's server and project, by name.

        Credentials are removed from URLs, so that a new password does not count as a new destination.
        """
        same = r"(?<=//).*@|\?.*|^(online|cloud)$"  # These modes are the default.
        return {name: re.sub(same, "", environ.get(name, "")) for name in cls.DESTINATION}

    @classmethod
    def keeps(cls, step: int, last: int) -> int:
        """Returns the last step that the tracker keeps if it has steps up to `last` and the run resumes at `step`.

        Opening the client with the next step as `first` discards all later steps. Trackers that cannot discard steps
        keep them, since the run repeats them. Local stores return -1 and are rebuilt, because it is unknown how much
        they had written before a kill.
        """
        return last

    _run: Any
    """The run object of a client with a W&B-style API."""

    def __init__(self, run: TrackedRun, first: int) -> None:
        raise NotImplementedError

    def log(self, step: int, values: Mapping[str, float]) -> None:
        """Logs the metrics of a step. Steps arrive in order."""
        self._run.log(dict(values), step=step)

    def evaluated(self, step: int, values: Mapping[str, float]) -> None:
        """Logs the evaluation of the model after step `step`."""
        self.log(step, values)

    def finish(self, outcome: Outcome) -> None:
        """Flushes pending data, and records the outcome if the tracker's runs have a status."""
        raise NotImplementedError


class TensorBoard(TrackerClient):
    """Logs metrics to TensorBoard event files in `RUN/tensorboard`, which store scalars as float32."""

    @classmethod
    def keeps(cls, step: int, last: int) -> int:
        return min(last, step - 1)

    def __init__(self, run: TrackedRun, first: int) -> None:
        from torch.utils.tensorboard import SummaryWriter

        self._writer = SummaryWriter(str(run.folder / "tensorboard"), purge_step=first)
        if first == 0:
            # Markdown shows an indented block as it stands.
            text = yaml.safe_dump(dict(run.config), sort_keys=False)
            self._writer.add_text("config", "".join(f"    {line}\n" for line in text.splitlines()), 0)

    def log(self, step: int, values: Mapping[str, float]) -> None:
        for key, value in values.items():
            self._writer.add_scalar(key, value, step)
        self._writer.flush()

    def finish(self, outcome: Outcome) -> None:
        self._writer.close()


class WandB(TrackerClient):
    """Logs to Weights & Biases. Offline it leaves one folder in `RUN/wandb`, which `wandb sync` uploads.

    The step is logged as a metric and used as the x axis, because after a resume W&B silently drops further values for
    a built-in step that it already has.
    """

    DESTINATION = ("WANDB_MODE", "WANDB_BASE_URL", "WANDB_ENTITY", "WANDB_PROJECT")

    @classmethod
    def keeps(cls, step: int, last: int) -> int:
        return -1 if cls._offline() else last

    @staticmethod
    def _offline() -> bool:
        return environ.get("WANDB_MODE") in ("offline", "dryrun")

    def __init__(self, run: TrackedRun, first: int) -> None:
        import wandb

        if first == 0:
            run.remove(f"wandb/offline-run-*-{run.id}")
        # Metrics alone: no commands, hosts, packages, code or terminals of the user's.
        without = ("disable_git", "x_disable_meta", "x_disable_machine_info", "x_disable_stats", "silent")
        own: dict[str, Any] = dict.fromkeys(without, True) | {"save_code": False, "x_save_requirements": False}
        # By default it would return the run of an earlier training of this process, whose tracker failed unfinished.
        quiet = wandb.Settings(console="off", host=PROJECT, reinit="create_new", **own)
        self._run = wandb.init(**run.opening("WANDB_PROJECT", id=run.id, dir=str(run.folder), settings=quiet))
        self._run.define_metric("*", step_metric="step")

    def log(self, step: int, values: Mapping[str, float]) -> None:
        self._run.log({**values, "step": step})

    def evaluated(self, step: int, values: Mapping[str, float]) -> None:
        self._run.summary.update(dict(values))

    def finish(self, outcome: Outcome) -> None:
        import wandb

        self._run.finish(exit_code={"finished": 0, "interrupted": 255, "failed": 1}[outcome])  # As its exit hook does.
        # Its service process writes the run's file after that has returned, and would be killed with this actor.
        # Online the server has everything by now, and the service may be stuck on another training's upload.
        if self._offline():
            wandb.teardown()


class SwanLab(TrackerClient):
    """Logs to SwanLab. Offline it leaves one folder in `RUN/swanlab`, which `swanlab sync` uploads."""

    DESTINATION = ("SWANLAB_MODE", "SWANLAB_API_HOST", "SWANLAB_WORKSPACE", "SWANLAB_PROJ_NAME")

    @classmethod
    def keeps(cls, step: int, last: int) -> int:
        return -1 if environ.get("SWANLAB_MODE") in ("offline", "local") else last

    def __init__(self, run: TrackedRun, first: int) -> None:
        import swanlab

        if first == 0:
            run.remove(f"swanlab/run-*-{run.id}")
        # Metrics alone, as above.
        probe = swanlab.Settings.Probe(
            hardware=False, runtime=False, requirements=False, git=False, swanlab=False, monitor=False
        )
        quiet = swanlab.Settings(interactive=False, probe=probe, terminal=swanlab.Settings.Terminal(proxy_type="none"))
        folder = str(run.folder / "swanlab")
        opening = run.opening("SWANLAB_PROJ_NAME", id=run.id, log_dir=folder, settings=quiet)
        self._run = swanlab.init(**opening, reinit=True)

    def finish(self, outcome: Outcome) -> None:
        state = {"finished": "success", "interrupted": "aborted", "failed": "crashed"}[outcome]
        self._run.finish(state, error="see the logs in the run folder" if outcome == "failed" else None)


class Trackio(TrackerClient):
    """Logs to SQLite files in `TRACKIO_DIR`, or to the Space or server that the environment names.

    Trackio resumes a run by its name, so the name includes the id.
    """

    DESTINATION = ("TRACKIO_SPACE_ID", "TRACKIO_SERVER_URL", "TRACKIO_PROJECT")

    @classmethod
    def keeps(cls, step: int, last: int) -> int:
        return last if cls._remote() else -1

    @staticmethod
    def _remote() -> bool:
        return bool(environ.get("TRACKIO_SPACE_ID") or environ.get("TRACKIO_SERVER_URL"))

    def __init__(self, run: TrackedRun, first: int) -> None:
        import trackio

        self._id = run.id
        project, name = environ.get("TRACKIO_PROJECT", PROJECT), f"{run.name}-{run.id}"
        if first == 0:
            for fragment in self._fragments():
                fragment.unlink(missing_ok=True)
            with suppress(ValueError):  # the project is new
                for old in trackio.Api().runs(project):
                    if old.name == name:
                        old.delete()
        quiet = {"embed": False, "auto_log_gpu": False, "auto_log_cpu": False}
        # A Space that it creates would be public, with the config in it.
        self._run = trackio.init(**run.opening("TRACKIO_PROJECT", name=name, private=True, **quiet))

    def finish(self, outcome: Outcome) -> None:
        from trackio.sqlite_storage import SQLiteStorage

        self._run.finish()
        if self._remote() and SQLiteStorage.has_pending_data(self._run.project):  # It only warns, in a log file.
            raise ConnectionError("its server has not taken all metrics; the project's next run sends them")
        if self._remote() and (unsent := next(self._fragments(), None)):
            raise ConnectionError(f"its server has not taken all metrics; they are in {unsent.parent}")

    def _fragments(self) -> Iterator[Path]:
        """Yields the JSONL files in Trackio's local inbox that hold this run's metrics.

        On a network file system they stand in for the database, until a dashboard reads them.
        """
        from trackio.fragments import local_inbox_dir

        for fragment in local_inbox_dir().glob("*/*.jsonl"):
            with suppress(FileNotFoundError):
                if self._id.encode() in fragment.read_bytes():
                    yield fragment


class MLflow(TrackerClient):
    """Logs to the experiment `MLFLOW_EXPERIMENT_NAME` at `MLFLOW_TRACKING_URI`.

    A resumed run is found by a tag. MLflow's parameters are immutable, so a run keeps the values that it began with.
    """

    DESTINATION = ("MLFLOW_TRACKING_URI", "MLFLOW_EXPERIMENT_NAME")

    def __init__(self, run: TrackedRun, first: int) -> None:
        # MLflow discourages file stores, but a user whose URI names a folder has asked for one.
        environ.setdefault("MLFLOW_ALLOW_FILE_STORE", "true")
        from mlflow.entities import Param
        from mlflow.tracking import MlflowClient

        self._client = MlflowClient(environ["MLFLOW_TRACKING_URI"])
        name = environ.get("MLFLOW_EXPERIMENT_NAME", PROJECT)
        experiment = self._client.get_experiment_by_name(name)
        where = experiment.experiment_id if experiment else self._client.create_experiment(name)
        found = self._client.search_runs([where], f"tags.`raft_ray.id` = '{run.id}'")
        if found:
            self._id = found[0].info.run_id
            self._client.update_run(self._id, status="RUNNING")
        else:
            tags = {"raft_ray.id": run.id, "group": run.group}
            self._id = self._client.create_run(where, run_name=run.name, tags=tags).info.run_id
        known = found[0].data.params if found else {}  # Its first start may have died before it had logged all.
        # MLflow takes 100 parameters in a request, and 6,000 characters in one.
        params = [Param(key, str(value)[:6000]) for key, value in run.config.items() if key not in known]
        for start in range(0, len(params), 100):
            self._client.log_batch(self._id, params=params[start : start + 100], synchronous=True)

    def log(self, step: int, values: Mapping[str, float]) -> None:
        from mlflow.entities import Metric

        now = int(1000 * time.time())
        metrics = [Metric(key, value, now, step) for key, value in values.items()]
        # With MLFLOW_ENABLE_ASYNC_LOGGING a step would count as sent while it is queued, and errors would be lost.
        self._client.log_batch(self._id, metrics=metrics, synchronous=True)

    def finish(self, outcome: Outcome) -> None:
        status = {"finished": "FINISHED", "interrupted": "KILLED", "failed": "FAILED"}[outcome]
        self._client.set_terminated(self._id, status)


CLIENTS: dict[Tracker, type[TrackerClient]] = {
    Tracker.tensorboard: TensorBoard,
    Tracker.wandb: WandB,
    Tracker.mlflow: MLflow,
    Tracker.trackio: Trackio,
    Tracker.swanlab: SwanLab,
}


def scalars_of(line: Mapping[str, Any], prefix: str = "") -> dict[str, float]:
    """Flattens the numbers in a line of `metrics.jsonl` to keys such as `OBJECT/KEY`, without `step` and nulls.

    >>> scalars_of({"step": 7, "loss": 0.5, "kl_loss": None, "seconds": {"wait": 1.5}})
    {'loss': 0.5, 'seconds/wait': 1.5}
    """
    found: dict[str, float] = {}
    for key, value in line.items():
        if isinstance(value, Mapping):
            found |= scalars_of(value, f"{prefix}{key}/")
        elif isinstance(value, int | float) and key != "step":
            found[f"{prefix}{key}"] = value
    return found
