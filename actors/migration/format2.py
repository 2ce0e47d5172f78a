"""Migrates a run folder from format 2 to format 3, in which it stores its rows and its streams.

The rows are stored by the command that resumes the run, since only its checks can tell which rows the run had left out.
It reads them by the rules that the original `config.yaml` names (`actors.migration.old_readers`).
"""

from contextlib import closing
from pathlib import Path

from actors.migration.backups import kept_original, originals
from actors.migration.format2_streams import store_streams
from raft_ray.config import Config
from raft_ray.generation.cache import CACHE_FILE, CompletionStore
from raft_ray.storage.open_evaluation import begin_evaluation


def migrate_format_2(folder: Path, command: Config) -> None:
    """Keeps the configs of the run and of its trainings, whose removed keys a resumed run does not write again.

    Each training that has begun gets the table of streams that its config describes. The judges' grades, which may
    have been paid for, join the run's other texts. An interrupted evaluation keeps its models, and asks them again.
    """
    for path in [*folder.glob("config.yaml"), *folder.glob("methods/**/config.yaml")]:
        store_streams(path.parent, kept_original(folder, 2, path))
    if (path := folder / "judge_cache.sqlite").exists():
        with closing(CompletionStore(path)) as grades, closing(CompletionStore(folder / CACHE_FILE)) as texts:
            texts.put(grades.get(grades.stored_keys()), {})
        kept_original(folder, 2, path)
        path.unlink()
    if (answers := folder / "answers").is_dir():
        files = sorted(answers.rglob("*.jsonl"))
        begin_evaluation(folder, [path.relative_to(answers).as_posix().removesuffix(".jsonl") for path in files])
        answers.rename(originals(folder, 2) / answers.name)
