"""The compatibility gap of a refined folder, measured on the cluster: rows stream through `GapActor`s.

    RUN/refined/part-*.parquet ── Ray Data ──> GapActor × teacher.actors ──> _gap.pq (a row's numbers), _gap.json

The actors are the teacher's (the frozen original model, a forward pass): their resources, and the template of what a
teacher reads, are those of section `teacher`. What is measured is `raft_ray.refine.gap`.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import ray
from ray.data import ActorPoolStrategy

from actors.refine.stage1 import Progress, quiet_data, read_here
from actors.runtime.cluster import log_to_file, sized_by, use_threads
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.errors import DataError, RaftError
from raft_ray.models import load_chat, load_frozen, model_context, settled, source
from raft_ray.models.prompts import PromptEncoder
from raft_ray.refine.gap import COLUMNS, GAP, VALUES, VALUES_SCHEMA, gap_template, measure_rows, read_gap, summarise_gap
from raft_ray.refine.schema import part_files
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
    template = gap_template(config.teacher)
    fingerprint = joint_hash(gap_inputs(config, files))
    known = read_gap(folder)
    if known is not None and known.get("fingerprint") == fingerprint and (folder / VALUES).exists():
        return known
    started = time.monotonic()
    sizes = [pq.read_metadata(file).num_rows for file in files]
    total, done = sum(sizes), 0
    progress(done, total)
    with replacing(folder / VALUES) as new, pq.ParquetWriter(new, VALUES_SCHEMA) as writer:
        for values in _values(config, folder, files, max(sizes), template):
            writer.write_table(values)
            done += values.num_rows
            progress(done, total)
        if done != total:
            raise RaftError(f"{folder}: {done} of {total} rows came back from the measurement of the gap; run it again")
    result = {
        "model": shown(source(config.model)),
        **summarise_gap(pq.ParquetFile(folder / VALUES).read()),
        "seconds": round(time.monotonic() - started, 3),
        "fingerprint": fingerprint,
    }
    write_whole(folder / GAP, json.dumps(result, indent=2) + "\n")
    return result


class GapActor:
    """A Ray Data worker that computes the original model's log-likelihood of answers before and after refinement."""

    def __init__(self, config: Config, folder: str, run_dir: str, template: str | None) -> None:
        from raft_ray.models.head import Head
        from raft_ray.models.likelihood import mean_log_likelihoods

        log_to_file(Path(run_dir), f"gap-{str(ray.get_runtime_context().get_actor_id())[:8]}")
        use_threads(config.teacher.threads)
        self._encoder = PromptEncoder(
            load_chat(folder, config.model),
            model_context(folder, config.model),
            teacher_template=template,
            on_long_reference=config.teacher.on_long_reference,
        )
        model = load_frozen(folder, config.model, config.teacher.num_gpus)
        head = Head.of(model).in_float32()
        self._score = partial(mean_log_likelihoods, model, tokens=config.teacher.tokens, head=head)

    def __call__(self, batch: pa.Table) -> pa.Table:
        """Returns the mean log-likelihoods of each example's answers before and after refinement, in order.

        `batch` has the columns `COLUMNS`, and the result has `VALUES_SCHEMA`.
        """
        return pa.Table.from_pylist(measure_rows(batch.to_pylist(), self._encoder, self._score), schema=VALUES_SCHEMA)


def _values(config: Config, folder: Path, files: list[Path], most: int, template: str | None) -> Iterator[pa.Table]:
    """Scores the answers in the refined Parquet `files` with the original model, on Ray Data workers.

    Yields tables of their log-likelihoods (`VALUES_SCHEMA`) in the files' row order.

    Args:
        most: the number of rows in the largest file.
    """
    teacher = config.teacher
    options = sized_by(teacher, overlapped=teacher.actors > 1)
    logs = f"{folder.parent / 'logs'}/gap-*.log"
    with quiet_data("compatibility gap", logs, start_timeout=teacher.timeout) as context:
        context.execution_options.preserve_order = True
        # Ray Data sees progress only per file, and files grow with the data set, so scale the timeout.
        batches = math.ceil(most / config.refine.batch)
        context.execution_no_progress_timeout_s = int((1 + batches) * teacher.timeout)
        rows = read_here(partial(pq.read_table, columns=COLUMNS, partitioning=None), files, teacher.actors)
        data = rows.map_batches(
            GapActor,
            fn_constructor_args=(config, settled(source(config.model)), str(folder.parent), template),
            compute=ActorPoolStrategy(size=min(teacher.actors, len(files))),
            max_restarts=teacher.max_restarts,
            batch_size=config.refine.batch,
            batch_format="pyarrow",
            **options,
        )
        for values in data.iter_batches(batch_size=None, batch_format="pyarrow"):
            assert isinstance(values, pa.Table)
            yield values.select(VALUES_SCHEMA.names).cast(VALUES_SCHEMA)
