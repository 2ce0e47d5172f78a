"""Stage 1 on Ray Data: the training set, slice by slice, into `RUN/refined`.

    data.train ──> read ──> RewriteWorker × n ──> FuseWorker × n ──> driver ──> part-<first row>.parquet
                                   │                    │
                                   └──── CacheActor ────┤    what models wrote, in RUN/refine_cache.sqlite
                                   └─── EnginePools ────┘    RefineEngine × actors, a pool a local model

The driver keeps the checked rows on disk, where slices of them are read, and writes what has become of each. A batch
(`refine.batch` rows) is asked as a whole, and everything that decides its texts is in its rows and the config, so the
result does not depend on how many workers and engines there are. Ray Data moves the slices, holds back whoever is
ahead, and starts dead workers again; no model lives in a worker.
"""

from __future__ import annotations

import logging
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import groupby
from pathlib import Path
from typing import Any

import pyarrow as pa
import ray
from ray.data import ActorPoolStrategy, DataContext
from ray.data.exceptions import ExecutionTimeoutError, UserCodeException

from actors.refine.engines import engine_pools, identity, light, model_of, plan_pool
from actors.refine.shared_cache import RemoteStore, cache_actor, hung_workers_killed, keep_beating, texts_counted
from actors.runtime.cluster import here, log_to_file
from actors.runtime.remote import last_line, run_task, timeout_of, understood, written
from raft_ray.announce import announce
from raft_ray.config import Config
from raft_ray.config.settings import load
from raft_ray.data import RowTable, Slice
from raft_ray.data.answer_kinds import KIND_SAMPLE, AnswerKind, table_kind
from raft_ray.errors import ConfigError, RaftError
from raft_ray.hashing import text_hash
from raft_ray.refine.cache import CachedGenerate, Counts, spending
from raft_ray.refine.embed import Embed, make_embedder
from raft_ray.refine.gap import GAP, VALUES
from raft_ray.refine.generation import Generate
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.roles import NONE, load_templates, local_models, models_used
from raft_ray.refine.schema import (
    LABEL,
    OFF,
    SUMMARY,
    TRIAL,
    RefinedRow,
    fingerprint,
    part_files,
    read_refined,
    refined_table,
    sort_out,
    summarise,
    write_part,
    write_summary,
)
from raft_ray.runs.records import steps_done

Progress = Callable[[int, int], None]

TRIAL_ROWS = 16
LEAST_ACCEPTED = 0.1
"""With `refine.by_kind`, all rows keep their gold answers if a smaller share of the trial's rewrites is accepted."""
ACCEPTED = "accepted"


def refine_rows(
    rows: RowTable,
    config: Config,
    out: Path,
    progress: Progress = lambda done, rows: None,
    meanwhile: Callable[[str], None] = lambda text: None,
) -> Path:
    """Refine the training set's rows into the folder `out` (`RUN/refined`), made here; Ray must be running.
    Writes part files, whose names sort in the order of the rows, and the counts of `_summary.json`. With
    `refine.enabled=false` the rows pass as they are. With `run.resume` part files of the same rows and settings are
    kept, and whatever else models wrote before is taken from the cache. `progress` is called with (rows done, rows) as
    files are finished, and `meanwhile` with how many texts models have written. Returns `out`. Raises `ConfigError` for
    settings that cannot work or a folder already used, `RaftError` when a model fails or nothing moves for the time
    limit."""
    out = out.absolute()
    if part_files(out) and not config.run.resume:
        raise ConfigError(
            f"run.dir={config.run.dir}: {out} holds refined rows already; set run.resume=true to go on with them, "
            "or name a new folder"
        )
    prompts = load_templates(config.refine)
    names = {name: identity(config, name) for name in models_used(config.refine)}
    hashes = {name: text_hash(text) for name, text in prompts.items()}
    settings = fingerprint(config, hashes, names)
    out.mkdir(parents=True, exist_ok=True)
    progress(0, len(rows))  # What is there takes a while to compare.
    there = part_files(out)
    pending = sort_out(out, rows.slices(config.refine.batch), settings, used=_trained_on(out))
    if part_files(out) != there:
        changed = "data.train, refine.*, a prompt file, a model or model.context has changed"
        logging.getLogger(__name__).warning("%s: %s, so rows are refined again", out, changed)
    if not pending and (out / SUMMARY).exists():
        progress(len(rows), len(rows))
        return out  # What the rows took is on record.
    for name in (SUMMARY, GAP, VALUES):  # They tell of other rows.
        (out / name).unlink(missing_ok=True)
    started = time.monotonic()
    plans = [plan_pool(config, name) for name in local_models(config.refine)]
    done = len(rows) - sum(part.count for part in pending)
    by_kind = config.refine.enabled and config.refine.by_kind
    has_labels = by_kind and table_kind([row.answer for row in rows.sample(KIND_SAMPLE)]) is AnswerKind.labels
    with cache_actor(out.parent, "refine") as store, engine_pools(plans, str(out.parent)) as pools:
        before: Counts = store.counts()
        # If no text is known yet, all engines are needed, so they start while the workers do.
        if not before and not has_labels:
            for pool in pools.values():
                pool.start.remote()
        setup = Setup(config, prompts, names, pools, store, str(out.parent))
        progress(done, len(rows))
        with hung_workers_killed(store.actor), texts_counted(store.actor, meanwhile):
            trial = _try_sample(rows, setup) if by_kind and not has_labels else Counter[str]()
            if has_labels or trial[ACCEPTED] < LEAST_ACCEPTED * trial.total():
                finished = _kept(rows, pending, LABEL if has_labels else TRIAL, settings, out)
            else:
                finished = _refined(rows, pending, setup, settings, out)
            for count in finished if pending else ():
                done += count
                progress(done, len(rows))
        counts: Counts = store.counts()
    result = summarise(read_refined(part_files(out)))
    if result["rows"] != len(rows):
        raise RaftError(f"{out}: has {result['rows']} refined rows for {len(rows)}; remove the folder and run again")
    result |= {
        **spending(counts, before, config.refine),
        "seconds": round(time.monotonic() - started, 3),
        "prompts": hashes,
    }
    if trial:
        result["trial"] = dict(trial.most_common())
    write_summary(out, result)
    return out


def _trained_on(out: Path) -> bool:
    """Whether a training has taken a step on the rows in `out`: `RUN/refined`, or `RUN/refined-ROW` of a comparison."""
    row = out.name.partition("-")[2]
    folders = (path.parent for path in (out.parent / "methods" / row if row else out.parent).glob("**/config.yaml"))
    return any(steps_done(folder) and load(str(folder / "config.yaml")).refine.enabled for folder in folders)


def _try_sample(rows: RowTable, setup: Setup) -> Counter[str]:
    """Rewrites a sample of the rows once, in a Ray task. Returns how many were `ACCEPTED`, and refused by reason."""
    config = setup.config
    once = replace(setup, config=replace(config, refine=replace(config.refine, attempts=1)))
    work = partial(_rewrite_sample, once, [unrefined(row) for row in rows.sample(TRIAL_ROWS)])
    # The engine starts and loads its model twice, then writes; the guards take their time as well.
    limit = timeout_of(config, "rollout") * (4 + config.refine.max_new_tokens / config.rollout.max_new_tokens)
    return Counter(run_task(work, light(), limit, "stage 1's trial (a Ray task)", own_process=True))


def _rewrite_sample(setup: Setup, sample: list[RefinedRow]) -> list[str]:
    log_to_file(Path(setup.run_dir), "refine-trial")
    model = partial(model_of, setup.config, pools=setup.pools)
    # With the cache scope of the first batch, a small table's texts are not written twice.
    setup.refiner(make_embedder(setup.config.refine.embedder), model, first=0).rewrite(sample)
    return [row["refused"] or ACCEPTED for row in sample]


def _kept(table: RowTable, pending: list[Slice], reason: str, settings: str, out: Path) -> Iterator[int]:
    """Writes the slices `pending` with their gold answers, and yields the number of rows of each."""
    for part in pending:
        write_part(read_slice(table, part, reason), part, settings, out)
        yield part.count


def _refined(table: RowTable, pending: list[Slice], setup: Setup, settings: str, out: Path) -> Iterator[int]:
    """Refine the slices `pending` into part files; yields the rows of each when it is written."""
    config = setup.config
    # No more than there is work for: a worker imports for seconds.
    least = min(config.refine.workers, len(pending))
    most = min(config.refine.max_workers or config.refine.workers, len(pending))
    whole: dict[str, Any] = {"batch_size": None, "batch_format": "pyarrow"}
    slices = {part.first: part for part in pending}
    logs = f"{out.parent / 'logs'}/refine-*.log"
    with quiet_data("stage 1 failed", logs, start_timeout=config.rollout.timeout) as context:
        context.target_max_block_size = None  # slices stay whole
        # A slice may take hours; each call of a model has its own time limit.
        context.execution_no_progress_timeout_s = -1
        data = read_here(partial(read_slice, table), pending, most)
        stages = [RewriteWorker] if config.refine.fuser == NONE else [RewriteWorker, FuseWorker]
        for stage in stages if config.refine.enabled else ():
            data = data.map_batches(
                stage,
                fn_constructor_args=(setup,),
                compute=ActorPoolStrategy(min_size=least, max_size=most),
                max_restarts=config.rollout.max_restarts,  # Ray Data's default is without end.
                **whole,
                **light(),
            )
        for refined in data.iter_batches(prefetch_batches=0, **whole):  # else each would wait for the next
            part = slices[refined["row"][0].as_py()]
            write_part(refined, part, settings, out)
            yield part.count


@contextmanager
def quiet_data(what: str, logs: str, *, start_timeout: float) -> Iterator[DataContext]:
    """Ray Data without bars and notices for the block. Yields its settings, for those that the caller adds. `what`:
    opens the message of a failure, which ends with where the workers' `logs` are. `start_timeout`: longest wait for the
    first workers, seconds. Raises a worker's own error if that was written for the user, else `RaftError` with the
    reason."""
    context = DataContext.get_current().copy()
    context.enable_progress_bars = False
    context.print_on_execution_start = False
    context.wait_for_min_actors_s = int(start_timeout)
    logger = logging.getLogger("ray.data")
    level = logger.level
    logger.setLevel(logging.ERROR)  # it warns that its progress bars are off, among the like
    try:
        with DataContext.current(context), warnings.catch_warnings():
            # Where there are fewer slices than it may take at a time.
            warnings.filterwarnings("ignore", "The (minimum|maximum) number of concurrent", UserWarning)
            # Ray Data has no other way yet to limit restarts and retries.
            warnings.filterwarnings("ignore", "`ray_remote_args` is deprecated", DeprecationWarning)
            yield context
    except ExecutionTimeoutError as error:  # Its own advice is for programmers.
        raise RaftError(f"{what}: no progress for {context.execution_no_progress_timeout_s} s; see {logs}") from error
    except (UserCodeException, ray.exceptions.RayError, TimeoutError) as error:
        reason = understood(error) or last_line(error)
        raise written(str(error)) or RaftError(f"{what}: {reason}; see {logs}") from error
    finally:
        logger.setLevel(level)


@dataclass(frozen=True)
class Setup:
    """What a worker is given."""

    config: Config
    prompts: dict[str, str]
    identities: dict[str, str]
    """By name, of the models that have a role."""
    pools: dict[str, Any]
    """By name, of the local models: handles of their `EnginePool`s."""
    store: RemoteStore
    run_dir: str

    def refiner(self, embed: Embed, model: Callable[[str], Generate], first: int) -> Refiner:
        """Returns the refiner for the batch that begins with row `first`. `model` gives the model of a name."""

        def cached(role: str, name: str) -> Generate:
            return CachedGenerate(model(name), self.identities[name], self.store, f"{role} {name}", scope=str(first))

        return Refiner(self.config.refine, self.config.run.seed, embed, self.prompts, cached)


class _Worker:
    """Refines slices as `Refiner` does."""

    stage: str
    """Which of its methods."""

    def __init__(self, setup: Setup) -> None:
        actor = str(ray.get_runtime_context().get_actor_id())[:8]
        log_to_file(Path(setup.run_dir), f"refine-{self.stage}-{actor}")
        self._setup = setup
        self._embed = make_embedder(setup.config.refine.embedder)
        # Kept, since an endpoint remembers what its server does not take.
        self._model = cache(lambda name: model_of(setup.config, name, setup.pools))
        keep_beating(setup.store.actor, f"{type(self).__name__} {actor} on {here()}")

    def __call__(self, table: pa.Table) -> pa.Table:
        """A slice, batch by batch."""
        start, size, rows = time.monotonic(), self._setup.config.refine.batch, table.to_pylist()
        for _, some in groupby(rows, key=lambda row: row["row"] // size):
            batch = list(some)
            announce(f"refine-{self.stage}", "working", batch[0]["row"])
            getattr(self._setup.refiner(self._embed, self._model, batch[0]["row"]), self.stage)(batch)
        spent = {(self.stage, "rows"): len(rows), (self.stage, "seconds"): time.monotonic() - start}
        self._setup.store.put({}, spent)
        return refined_table(rows)


class RewriteWorker(_Worker):
    """Rewrites and filters."""

    stage = "rewrite"


class FuseWorker(_Worker):
    """Fuses and judges what was rewritten."""

    stage = "fuse"


def read_slice(rows: RowTable, part: Slice, reason: str = OFF) -> pa.Table:
    """A slice of the training set, not refined yet."""
    return refined_table([unrefined(row, reason) for row in rows.rows(part.first, part.count)])


def read_here(read: Callable[[Any], pa.Table], parts: Sequence[Any], workers: int) -> Any:
    """A data set of one block per part, for so many `workers`, read on this node, where the files are.
    `ray.data.read_parquet` would start 32 actors, on any node."""
    return ray.data.from_items(list(range(len(parts))), override_num_blocks=len(parts)).map_batches(
        lambda numbers: read(parts[numbers["item"][0]]),
        batch_size=None,
        # With as many as workers, Ray Data reads inside the workers.
        concurrency=workers + 1,
        max_retries=3,
        label_selector={"ray.io/node-id": ray.get_runtime_context().get_node_id()},
        **light(),
    )
