"""Where a run writes: the run folder, and `run.storage` for its checkpoints."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import unquote, urlsplit

from raft_ray.compat.formats import write_format
from raft_ray.config import Config, settings
from raft_ray.config.resume import check_same_run
from raft_ray.errors import ConfigError, ResumeError
from raft_ray.runs.lock import LOCK
from raft_ray.runs.trained import FILE
from raft_ray.storage.files import check_writable, home, write_whole

_RAY_JOB_FOLDER = "working_dir_files"
"""The folder in which Ray unpacks and runs a submitted job. Ray deletes it when space runs out or on shutdown."""
_TRAININGS = "methods/*/**/seed*/config.yaml"


@contextmanager
def saved(config: Config, folder: Path) -> Iterator[None]:
    """Writes the folder's `config.yaml`, and restores the previous one if the block raises `ResumeError`.

    Otherwise the rejected settings would make every later plain `--resume` fail.
    """
    path = folder / "config.yaml"
    before = path.read_text(encoding="utf-8") if path.exists() else None
    settings.save(config, path)
    write_format(folder)
    try:
        yield
    except ResumeError:
        if before is not None:
            write_whole(path, before)
        raise


def is_new(folder: Path) -> bool:
    """Returns whether `folder` is missing, empty, or has only leftovers of a crash before the config was written."""
    return not folder.is_dir() or all(each.name.startswith((LOCK, "config.yaml.new")) for each in folder.iterdir())


def check_run_dir(config: Config) -> None:
    """Checks the run folder and any local checkpoint folder.

    Raises:
        ConfigError: if either is not writable or will be deleted by Ray, or if the run folder holds anything but the
            run to resume.
    """
    folder, named = Path(config.run.dir), config.run.storage
    places = {f"run.dir={folder}": folder} | ({f"run.storage={named}": local_storage(named)} if named else {})
    for key, place in places.items():
        if not place:
            continue
        check_stays(place, key)
        check_writable(place, key)
    if is_new(folder):
        return
    _check_own(folder)
    if not config.run.resume:
        raise ConfigError(
            f"run.dir={folder}: the folder is not empty; go on with the run there with --resume, "
            "or choose another folder with --run-dir"
        )
    # The rows of a comparison, which have these sections for themselves, are looked at one by one.
    of_rows = ("rollout.", "teacher.", "learner.", "distill.", "sync.") if is_comparison(folder) else ()
    check_same_run(config, folder, apart=of_rows)
    for name in config.run.baselines:
        if (folder / "methods" / name / "config.yaml").is_file():
            check_same_run(settings.for_method(config, name), folder / "methods" / name)


def check_stays(place: Path, key: str) -> None:
    """Raises `ConfigError` if Ray will delete `place` after the job. `key` is its `NAME=VALUE`, for the message."""
    if _RAY_JOB_FOLDER in place.absolute().parts:
        raise ConfigError(
            f"{key}: lies among the files that came with this job, which Ray deletes; name a folder that stays by "
            f"its whole path, such as {key.partition('=')[0]}=/mnt/shared/{place.name}"
        )


def _check_own(folder: Path) -> None:
    """Refuse a user's own folder that looks like a run's: a run would replace its config and its model."""
    config, model = folder / "config.yaml", folder / "model"
    foreign = {
        "config.yaml": config.is_file() and not settings.is_stored(config, settings.read(config)),
        "model": (model / "config.json").exists() and not (model / FILE).exists(),
    }
    for name in filter(foreign.get, foreign):
        raise ConfigError(
            f"run.dir={folder}: its {name} was not written by a run, which would replace it; choose another folder "
            "with --run-dir"
        )


def is_comparison(folder: Path) -> bool:
    """Returns whether `folder` is the output of `raft-ray compare`: it has `compare.json` or per-seed trainings."""
    return any(folder.glob(_TRAININGS)) or (folder / "compare.json").exists()


def check_one_training(folder: Path) -> None:
    """Raises `ConfigError` if `folder` is the output of `raft-ray compare` rather than of a single training."""
    if is_comparison(folder):
        trainings = (each.parent for each in sorted(folder.glob(_TRAININGS)))
        raise ConfigError(
            f"{folder}: is a comparison; name one of its trainings, such as {next(trainings, folder / 'methods')}"
        )


def copied_from(run_dir: Path, writer: object, file: str, mark: str) -> Path | None:
    """Returns the run folder from which `run_dir` was copied, or None if it is the original or was moved.

    Args:
        writer: the run folder that `file` records as its origin.
        file: a path relative to either folder.
        mark: a string that only the original `file` and its copies contain.
    """
    other = Path(str(writer))
    with suppress(OSError):  # The folder is gone or unreadable.
        if not other.samefile(run_dir) and mark in (other / file).read_text():
            return other
    return None


def check_kind(folder: Path, *, compares: bool) -> None:
    """Raises `ConfigError` if `raft-ray run` would resume a folder of `raft-ray compare`, or the reverse.

    Each would replace the other's `eval.json`. `compares` is true if the current command is `compare`.
    """
    compared = is_comparison(folder)
    trained = (path.exists() for path in (folder / "metrics.jsonl", *folder.glob("methods/*/metrics.jsonl")))
    if compared != compares and (compared or any(trained)):
        command = "compare" if compared else "run"
        raise ConfigError(
            f"run.dir={folder}: was made by `raft-ray {command}`; go on with `raft-ray {command} {folder} --resume`, "
            "or choose another folder with --run-dir"
        )


def local_storage(storage: str) -> Path | None:
    """The folder that a `run.storage` names on this machine; none for a remote one."""
    uri = urlsplit(storage)
    if uri.scheme == "file":
        return Path(unquote(uri.path))
    return None if uri.scheme else home(storage)
