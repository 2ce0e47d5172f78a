"""Measures the compatibility gap of a folder of refined rows (`raft_ray.refine.gap`) on the cluster.

    RUN/refined/part-*.parquet ── driver ── batches ──> ScoreActor × teacher.actors ──> _gap.pq (per row), _gap.json

The driver gives each actor one batch, and waits for all of them before it reads the next ones.
"""

import json
import math
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from actors.generation.score_actor import ScoreActor
from actors.refine.stage1 import Progress
from actors.runtime.cluster import sized_by
from actors.runtime.process import Process, process
from actors.runtime.remote import get, timeout_of
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.errors import DataError
from raft_ray.models import settled, source
from raft_ray.refine.gap import COLUMNS, GAP, VALUES, VALUES_SCHEMA, read_gap, summarise_gap
from raft_ray.refine.schema import part_files, read_refined
from raft_ray.runs.stage_inputs import gap_inputs
from raft_ray.storage.files import replacing, write_whole
from raft_ray.storage.hashing import joint_hash


def measure_gap(config: Config, folder: Path, progress: Progress = lambda done, rows: None) -> dict[str, Any]:
    """Measures how likely the original model finds the refined answers compared with the data set's own answers.

    This compatibility gap is written to `folder`, which holds the refined data, and returned. Ray must be running.

    A gap that was measured on the same files with the same model and template is not measured again. `progress` is
    called with (rows measured, rows). Raises `DataError` for a folder without refined rows, `RaftError` when the model
    cannot read them.
    """
    folder = folder.absolute()
    files = part_files(folder)
    if not files:
        raise DataError(f"{folder}: no refined rows there (part-*.parquet); run `raft-ray refine` first")
    fingerprint = joint_hash(gap_inputs(config, files))
    known = read_gap(folder)
    if known is not None and known.get("fingerprint") == fingerprint and (folder / VALUES).exists():
        return known
    started = time.monotonic()
    total, done = sum(pq.read_metadata(file).num_rows for file in files), 0
    progress(done, total)
    size = config.refine.batch
    with (
        _score_actors(config, folder.parent, math.ceil(total / size)) as actors,
        replacing(folder / VALUES) as new,
        pq.ParquetWriter(new, VALUES_SCHEMA) as writer,
    ):
        for values in _values(actors, read_refined(files, COLUMNS), size):
            writer.write_table(pa.Table.from_pylist(values, schema=VALUES_SCHEMA))
            done += len(values)
            progress(done, total)
    result = {
        "model": shown(source(config.model)),
        **summarise_gap(pq.ParquetFile(folder / VALUES).read()),
        "seconds": round(time.monotonic() - started, 3),
        "fingerprint": fingerprint,
    }
    write_whole(folder / GAP, json.dumps(result, indent=2) + "\n")
    return result


@contextmanager
def _score_actors(config: Config, run_dir: Path, batches: int) -> Iterator[list[Process]]:
    """Starts `teacher.actors` actors for the original model, or fewer if there are fewer `batches`."""
    teacher, folder = config.teacher, settled(source(config.model))
    options = sized_by(teacher, overlapped=teacher.actors > 1) | {"max_restarts": teacher.max_restarts}
    timeout = timeout_of(config, "teacher") * 2  # An actor loads the model within its first call.
    with ExitStack() as stack:
        names = [f"gap-{number}" for number in range(min(teacher.actors, batches))]
        yield [
            stack.enter_context(
                process(f"ScoreActor {name}", ScoreActor, (folder, config, run_dir, name), options, timeout)
            )
            for name in names
        ]


def _values(actors: list[Process], rows: Iterator[dict[str, Any]], size: int) -> Iterator[list[dict[str, Any]]]:
    """Yields the log-likelihoods of `rows` in order, in batches of `size`. A dead actor's batch is sent again."""
    while batches := list(filter(None, (list(islice(rows, size)) for _ in actors))):
        # The actor's own limit of restarts bounds the retries.
        calls = [
            (each, each.actor.gap.options(max_task_retries=-1).remote(batch))
            for each, batch in zip(actors, batches, strict=False)
        ]
        for each, call in calls:
            yield get(call, each.timeout, each.who)
