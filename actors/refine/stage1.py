"""Stage 1 on Ray Data: the training set, slice by slice, into `RUN/refined`.

    data.train ──> read ──> RewriteWorker × n ──> FuseWorker × n ──> driver ──> part-<first row>.parquet
                                   │                    │
                                   └──── CacheActor ────┤    what models wrote, in RUN/refine_cache.sqlite
                                   └─── EnginePools ────┘    EngineActor × actors, a pool a local model

The driver keeps the checked rows on disk, where slices of them are read, and writes what has become of each. A batch
(`refine.batch` rows) is asked as a whole, and everything that decides its texts is in its rows and the config, so the
result does not depend on how many workers and engines there are. Ray Data moves the slices, holds back whoever is
ahead, and starts dead workers again. No model lives in a worker: the NLI model computes in the engines' processes,
unless all writers are endpoints.
"""

import logging
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import groupby
from pathlib import Path
from typing import Any

import pyarrow as pa
import ray
from ray.data import ActorPoolStrategy, DataContext
from ray.data.exceptions import UserCodeException

from actors.generation.engines import engine_pools, model_of, plan_pool, small_model_host
from actors.generation.shared_cache import RemoteStore, cache_actor, hung_workers_killed, keep_beating, texts_counted
from actors.runtime.cluster import here, log_to_file, no_cpu_options
from actors.runtime.remote import as_raft_error, last_line, run_task, timeout_of, written
from raft_ray.config import Config, DataConfig, Teaches
from raft_ray.config.references import shown
from raft_ray.config.settings import load
from raft_ray.data import RowTable, Slice
from raft_ray.data.answer_kinds import KIND_SAMPLE, AnswerKind, table_kind
from raft_ray.errors import ConfigError, RaftError
from raft_ray.evaluate.grading import Grader
from raft_ray.generation.cache import CachedGenerate, Counts, spending
from raft_ray.generation.embed import Embed, make_embedder
from raft_ray.generation.named_models import generator_identity
from raft_ray.generation.requests import Generate
from raft_ray.matching.options import offered
from raft_ray.models.small_models import hosted_by
from raft_ray.refine.gap import GAP, VALUES
from raft_ray.refine.imported_judges import import_judge
from raft_ray.refine.judges import Case
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.roles import NONE, load_templates, local_models, models_used
from raft_ray.refine.schema import (
    LABEL,
    NO_ANSWER,
    OFF,
    SUMMARY,
    TRIAL,
    VERBATIM,
    RefinedRow,
    part_files,
    read_refined,
    refined_table,
    sort_out,
    summarise,
    write_part,
    write_summary,
)
from raft_ray.refine.solver import Solver, is_solvable
from raft_ray.runs.records import steps_done
from raft_ray.runs.stage_inputs import refine_inputs
from raft_ray.storage.files import check_disk_not_full
from raft_ray.storage.hashing import joint_hash, text_hash
from raft_ray.system.announce import announce

Progress = Callable[[int, int], None]

TRIAL_ROWS = 16
LEAST_ACCEPTED = 0.1
"""With `refine.by_kind`, all rows keep their gold answers if a smaller share of the trial's rewrites is accepted."""
ENOUGH_ACCEPTED = 0.75
"""`refine.fallback_model` is tried if a smaller share of the trial's rewrites is accepted."""
ACCEPTED = "accepted"


def refine_rows(
    rows: RowTable,
    config: Config,
    out: Path,
    progress: Progress = lambda done, rows: None,
    meanwhile: Callable[[str], None] = lambda text: None,
    fallback: Callable[[str], Config | None] = lambda why: None,
) -> Path:
    """Refines the training rows into the folder `out` (`RUN/refined`), which it creates and returns.

    Ray must be running. Writes part files, whose names sort in row order, and the counts in `_summary.json`. With
    `refine.enabled=false` the rows pass unchanged. With `run.resume`, part files of the same rows and settings are
    kept, and other earlier completions come from the cache.

    Args:
        progress: called with (rows done, total rows) as files are finished.
        meanwhile: called with a note on the number of texts generated so far.
        fallback: called with the reason if the rewriter fails its trial and `refine.fallback_model` is set. It returns
            the config in which that model rewrites, or None if the model cannot be had.

    Raises:
        ConfigError: if the settings cannot work, or the folder is already used.
        RaftError: if a model fails, or there is no progress within the time limit.
    """
    out = out.absolute()
    if part_files(out) and not config.run.resume:
        raise ConfigError(
            f"run.dir={config.run.dir}: {out} holds refined rows already; set run.resume=true to go on with them, "
            "or name a new folder"
        )
    prompts = load_templates(config.refine)
    settings = joint_hash(refine_inputs(config))
    out.mkdir(parents=True, exist_ok=True)
    progress(0, len(rows))  # Checking the existing files takes a while.
    stored = part_files(out)
    pending = sort_out(out, rows.slices(config.refine.batch), settings, used=_trained_on(out))
    if part_files(out) != stored:
        changed = "data.train, refine.*, a prompt file, a model or model.context has changed"
        logging.getLogger(__name__).warning("%s: %s, so rows are refined again", out, changed)
    if not pending and (out / SUMMARY).exists():
        progress(len(rows), len(rows))
        return out  # Keep the existing summary, with its time and cost.
    for name in (SUMMARY, GAP, VALUES):  # These files describe the previous rows.
        (out / name).unlink(missing_ok=True)
    started = time.monotonic()
    done = len(rows) - sum(part.count for part in pending)
    # The results of problems recur like labels, and a row that fails has no gold answer to fall back on.
    by_kind = config.refine.enabled and config.refine.by_kind and not config.refine.solve
    has_labels = by_kind and _has_labels(rows, config.data)
    with cache_actor(out.parent) as store, ExitStack() as engines:

        def set_up(config: Config) -> Setup:
            """Ends the engines so far, since the next rewriter may need their GPU."""
            engines.close()
            plans = [plan_pool(config, name) for name in local_models(config.refine)]
            pools = engines.enter_context(engine_pools(plans, str(out.parent)))
            identities = {name: generator_identity(config, name) for name in models_used(config.refine)}
            return Setup(config, prompts, identities, pools, store, str(out.parent))

        before: Counts = store.counts()
        setup = set_up(config)
        # If no text is known yet, all engines are needed, so they start while the workers do.
        if not before and not has_labels:
            for pool in setup.pools.values():
                pool.start.remote()
        progress(done, len(rows))
        with hung_workers_killed(store.actor), texts_counted(store.actor, meanwhile):
            trial = _try_sample(rows, setup) if by_kind and not has_labels else Counter[str]()
            if config.refine.fallback_model and trial[ACCEPTED] < ENOUGH_ACCEPTED * trial.total():
                why = f"{trial[ACCEPTED]} of the model's {trial.total()} trial rewrites passed"
                if other := fallback(why):
                    setup = set_up(other)
                    other_trial = _try_sample(rows, setup)
                    if other_trial[ACCEPTED] > trial[ACCEPTED]:
                        trial = other_trial
                    else:
                        setup = set_up(config)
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
        "prompts": {name: text_hash(text) for name, text in prompts.items()},
    }
    if trial:
        result["trial"] = dict(trial.most_common())
    if setup.config is not config:
        result["fallback_model"] = shown(config.refine.fallback_model)
    write_summary(out, result)
    return out


def _has_labels(rows: RowTable, data: DataConfig) -> bool:
    """Returns whether the answers are labels. Recurring answers are facts in a table that teaches knowledge."""
    kind = table_kind([row.answer for row in rows.sample(KIND_SAMPLE)])
    return kind is AnswerKind.labels and data.teaches is not Teaches.knowledge


def _trained_on(out: Path) -> bool:
    """Returns whether any training has already taken a step on the refined data in the folder `out`.

    `out` is `RUN/refined`, or `RUN/refined-NAME` for a compared method that refines its own data.
    """
    row = out.name.partition("-")[2]
    folders = (path.parent for path in (out.parent / "methods" / row if row else out.parent).glob("**/config.yaml"))
    return any(steps_done(folder) and load(str(folder / "config.yaml")).refine.enabled for folder in folders)


def _try_sample(rows: RowTable, setup: Setup) -> Counter[str]:
    """Has the model rewrite a few training answers once, in a Ray task, to see whether refinement is worthwhile.

    Returns the number of rewrites by outcome: `ACCEPTED`, or the reason for their rejection.
    """
    config = setup.config
    once = replace(setup, config=replace(config, refine=replace(config.refine, attempts=1)))
    work = partial(_rewrite_sample, once, [unrefined(row) for row in rows.sample(TRIAL_ROWS)])
    # The engine starts and loads its model twice, then writes; the guards take their time as well.
    limit = timeout_of(config, "rollout") * (4 + config.refine.max_new_tokens / config.rollout.max_new_tokens)
    return Counter(run_task(work, no_cpu_options(), limit, "stage 1's trial (a Ray task)", own_process=True))


def _rewrite_sample(setup: Setup, sample: list[RefinedRow]) -> list[str]:
    log_to_file(Path(setup.run_dir), "refine-trial")
    model = partial(model_of, setup.config.refine, pools=setup.pools)
    # With the cache scope of the first batch, a small table's texts are not written twice.
    with hosted_by(small_model_host(setup.pools)):
        setup.refiner(make_embedder(setup.config.refine.embedder), model, first=0).rewrite(sample)
    return [row["refused"] or ACCEPTED for row in sample if row["refused"] not in (VERBATIM, NO_ANSWER)]


def _kept(table: RowTable, pending: list[Slice], reason: str, settings: str, out: Path) -> Iterator[int]:
    """Writes the row ranges `pending` of the training set to Parquet files in `out`, with their answers unchanged.

    `reason` records why they were not refined. Yields each range's row count once it is written.
    """
    for part in pending:
        write_part(read_slice(table, part, reason), part, settings, out)
        yield part.count


def _refined(table: RowTable, pending: list[Slice], setup: Setup, settings: str, out: Path) -> Iterator[int]:
    """Has models rewrite the answers in the row ranges `pending` of the training set, on Ray Data.

    Writes each range to a Parquet file in `out`, and then yields its row count.
    """
    config = setup.config
    # No more than there is work for: a worker imports for seconds.
    least = min(config.refine.workers, len(pending))
    most = min(config.refine.max_workers or config.refine.workers, len(pending))
    whole: dict[str, Any] = {"batch_size": None, "batch_format": "pyarrow"}
    slices = {part.first: part for part in pending}
    logs = f"{out.parent / 'logs'}/refine-*.log"
    with quiet_data(logs, start_timeout=config.rollout.timeout) as context:
        context.target_max_block_size = None  # slices stay whole
        # A slice may take hours; each call of a model has its own time limit.
        context.execution_no_progress_timeout_s = -1
        data = _read_here(partial(read_slice, table), pending, most)
        stages = [RewriteWorker] if config.refine.fuser == NONE else [RewriteWorker, FuseWorker]
        for stage in stages if config.refine.enabled else ():
            data = data.map_batches(
                stage,
                fn_constructor_args=(setup,),
                compute=ActorPoolStrategy(min_size=least, max_size=most),
                max_restarts=config.rollout.max_restarts,  # Ray Data's default is without end.
                **whole,
                **no_cpu_options(),
            )
        # With prefetching, each slice would wait for the next.
        for refined in data.iter_batches(prefetch_batches=0, **whole):
            part = slices[refined["row"][0].as_py()]
            write_part(refined, part, settings, out)
            yield part.count


@contextmanager
def quiet_data(logs: str, *, start_timeout: float) -> Iterator[DataContext]:
    """Silences Ray Data's progress bars and notices in the block, and yields its `DataContext` for further settings.

    Args:
        logs: the location of the workers' logs, named in a failure's message.
        start_timeout: seconds to wait for the first workers.

    Raises:
        RaftError: a worker's own user-facing error, or else a new one with the reason.
    """
    context = DataContext.get_current().copy()
    context.enable_progress_bars = False
    context.print_on_execution_start = False
    context.wait_for_min_actors_s = int(start_timeout)
    logger = logging.getLogger("ray.data")
    level = logger.level
    logger.setLevel(logging.ERROR)  # it warns that its progress bars are off, among the like
    try:
        with DataContext.current(context), warnings.catch_warnings():
            # Ray Data warns if there are fewer slices than its concurrency.
            warnings.filterwarnings("ignore", "The (minimum|maximum) number of concurrent", UserWarning)
            # Ray Data has no other way yet to limit restarts and retries.
            warnings.filterwarnings("ignore", "`ray_remote_args` is deprecated", DeprecationWarning)
            yield context
    except (UserCodeException, ray.exceptions.RayError, TimeoutError) as error:
        check_disk_not_full(Path(logs).parent)  # A worker that cannot write its log dies with any error.
        reason = as_raft_error(error) or last_line(error)
        raise written(str(error)) or RaftError(f"stage 1 failed: {reason}; see {logs}") from error
    finally:
        logger.setLevel(level)


@dataclass(frozen=True)
class Setup:
    """The settings and actor handles that every stage 1 worker receives."""

    config: Config
    prompts: dict[str, str]
    identities: dict[str, str]
    """The cache identity of each model that stage 1 uses, by name."""
    pools: dict[str, Any]
    """The `EnginePool` handle of each local model, by name."""
    store: RemoteStore
    run_dir: str

    def refiner(self, embed: Embed, model: Callable[[str], Generate], first: int) -> Refiner:
        """Builds the `Refiner` that rewrites the answers of one batch of training examples, with cached model calls.

        `first` is the index of the batch's first example. `model` maps a model's name to its generate function.
        """

        return Refiner(self.config.refine, self.config.run.seed, embed, self.prompts, self._cached(model, first))

    def solver(self, model: Callable[[str], Generate], first: int) -> Solver:
        """Builds the `Solver` for one batch. The arguments are those of `refiner`."""
        refine = self.config.refine
        grader = import_judge(refine.grader, "refine.grader") if refine.grader else grade_solutions
        return Solver(refine, self.config.run.seed, self.prompts["solve"], self._cached(model, first), grader)

    def _cached(self, model: Callable[[str], Generate], first: int) -> Callable[[str, str], Generate]:
        def cached(role: str, name: str) -> Generate:
            return CachedGenerate(model(name), self.identities[name], self.store, f"{role} {name}", scope=str(first))

        return cached


def grade_solutions(cases: Sequence[Case]) -> list[float | None]:
    """Scores each solution with 1 if it reaches its row's result by the evaluation's grader, and else with 0."""
    return [
        float(Grader()(case.candidate, case.right, offered(case.chat, case.right).for_prompt(case.chat, case.question)))
        for case in cases
    ]


class _Worker:
    """The base of the Ray Data workers that refine training answers. Subclasses choose rewriting or fusing."""

    stage: str
    """The name of the `Refiner` method to call."""

    def __init__(self, setup: Setup) -> None:
        actor = str(ray.get_runtime_context().get_actor_id())[:8]
        log_to_file(Path(setup.run_dir), f"refine-{self.stage}-{actor}")
        self._setup = setup
        self._embed = make_embedder(setup.config.refine.embedder)
        # Cached, since an endpoint remembers which options its server rejects.
        self._model = cache(lambda name: model_of(setup.config.refine, name, setup.pools))
        keep_beating(setup.store.actor, f"{type(self).__name__} {actor} on {here()}")

    def __call__(self, table: pa.Table) -> pa.Table:
        """Returns the table with each answer rewritten by a model, or with that rewrite merged with the gold answer."""
        start, size, rows = time.monotonic(), self._setup.config.refine.batch, table.to_pylist()
        for _, some in groupby(rows, key=lambda row: row["row"] // size):
            batch = list(some)
            announce(f"refine-{self.stage}", "working", batch[0]["row"])
            self._refine(batch)
        spent = {(self.stage, "rows"): len(rows), (self.stage, "seconds"): time.monotonic() - start}
        self._setup.store.put({}, spent)
        return refined_table(rows)

    def _refine(self, batch: list[RefinedRow]) -> None:
        setup, first = self._setup, batch[0]["row"]
        problems, others = list[RefinedRow](), list[RefinedRow]()
        for row in batch:
            (problems if is_solvable(row["answer"], setup.config.refine) else others).append(row)
        if problems and self.stage == RewriteWorker.stage:  # A solution is checked as it is, so it is not fused.
            setup.solver(self._model, first).solve(problems)
        with hosted_by(small_model_host(setup.pools)):
            getattr(setup.refiner(self._embed, self._model, first), self.stage)(others)


class RewriteWorker(_Worker):
    """The stage 1 worker that rewrites answers or solves problems, and filters what is written."""

    stage = "rewrite"


class FuseWorker(_Worker):
    """A Ray Data worker that has a model merge each rewritten answer with the data set's, and judges the result."""

    stage = "fuse"


def read_slice(rows: RowTable, part: Slice, reason: str = OFF) -> pa.Table:
    """Reads the row range `part` of the training set as a table in the refined data's format, answers unchanged.

    Each row records `reason` as the explanation of why it is not refined.
    """
    return refined_table([unrefined(row, reason) for row in rows.rows(part.first, part.count)])


def _read_here(read: Callable[[Any], pa.Table], parts: Sequence[Any], workers: int) -> Any:
    """Returns a Ray dataset of the tables that `read` returns for each of `parts`, such as files or row ranges.

    Each table is one Ray Data block. They are read on this node, which has the files.

    `ray.data.read_parquet` would start 32 actors, on any node.

    Args:
        workers: the number of workers that consume the dataset.
    """
    return ray.data.from_items(list(range(len(parts))), override_num_blocks=len(parts)).map_batches(
        lambda numbers: read(parts[numbers["item"][0]]),
        batch_size=None,
        # With equal concurrency, Ray Data would fuse the read into the workers.
        concurrency=workers + 1,
        max_retries=3,
        label_selector={"ray.io/node-id": ray.get_runtime_context().get_node_id()},
        **no_cpu_options(),
    )
