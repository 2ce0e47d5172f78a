"""Caches generated texts under a hash of everything that determines them, and counts their token usage.

    requests ── keys ──> store: known texts
                    └──> the missing ones, in one call ──> model ──> store, in one transaction ──> texts

A resumed run thus regenerates nothing, and a changed setting regenerates only the texts that it affects. The cache is
one SQLite file with one writer. `across_runs` also keeps an original model's texts in the user's cache.
"""

import fcntl
import json
import sqlite3
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from functools import cached_property, partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Protocol, Unpack

from raft_ray.config import RefineConfig, RefineModelConfig
from raft_ray.errors import RaftError
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.storage.files import not_linked
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.user_cache import reused

CACHE_FILE = "refine_cache.sqlite"
"""The file of a run folder that keeps the texts of stage 1, of the synthesis and of the evaluation."""

Counts = dict[tuple[str, str], float]
"""Usage counters by `(owner, name)`, such as `("rewriter self", "misses")`."""

_TABLES = """
CREATE TABLE IF NOT EXISTS generations (key BLOB PRIMARY KEY, generation TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS counts (whose TEXT, what TEXT, amount REAL, PRIMARY KEY (whose, what)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS calls (id BLOB PRIMARY KEY) WITHOUT ROWID;
"""


class Store(Protocol):
    """The interface of a cache of generated texts, implemented by `CompletionStore` or by a Ray actor with one."""

    def get(self, keys: Sequence[bytes]) -> dict[bytes, Completion]:
        """Returns the cached completions for `keys`, omitting misses."""

    def put(self, completions: Mapping[bytes, Completion], counts: Counts) -> None:
        """Stores the completions and increments the usage counters, in one atomic transaction."""


class CompletionStore:
    """A crash-safe store of completions in a SQLite file.

    Every method raises `RaftError`, naming the file, if it is damaged or its disk is full.

    Args:
        path: the file, which is created on first use. Only one process may have it open.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    @cached_property
    def _base(self) -> sqlite3.Connection:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        uri = not_linked(self._path).absolute().as_uri()
        with TemporaryFile(dir=self._path.parent) as probe:
            try:
                fcntl.lockf(probe, fcntl.LOCK_EX)
            except OSError:  # Lustre may have no locks; the run folder's own keeps other drivers out.
                uri += "?vfs=unix-none"
        # The process of a run that was killed may hold the file a moment longer.
        base = sqlite3.connect(uri, uri=True, timeout=60, check_same_thread=False)
        # Locked by one process, the write-ahead log needs no shared memory, which network file systems do not have.
        base.execute("PRAGMA locking_mode=EXCLUSIVE")
        base.execute("PRAGMA journal_mode=WAL")
        base.executescript(_TABLES)
        return base

    def get(self, keys: Sequence[bytes]) -> dict[bytes, Completion]:
        query = "SELECT generation FROM generations WHERE key = ?"
        with self._named():
            rows = {key: self._base.execute(query, [key]).fetchone() for key in keys}
            return {key: Completion(**json.loads(row[0])) for key, row in rows.items() if row}

    def stored_keys(self) -> list[bytes]:
        """Returns the keys of all completions."""
        with self._named():
            return [key for (key,) in self._base.execute("SELECT key FROM generations")]

    def put(self, completions: Mapping[bytes, Completion], counts: Counts, call: bytes | None = None) -> None:
        """Stores the completions and increments the usage counters, in one atomic transaction.

        Args:
            call: an idempotency key. A retry with the same key has no effect.
        """
        rows = [(key, json.dumps(asdict(one))) for key, one in completions.items()]
        with self._named(), self._base:
            if call and not self._base.execute("INSERT OR IGNORE INTO calls VALUES (?)", [call]).rowcount:
                return
            self._base.executemany("INSERT OR REPLACE INTO generations VALUES (?, ?)", rows)
            self._base.executemany(
                "INSERT INTO counts VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET amount = amount + excluded.amount",
                [(whose, what, amount) for (whose, what), amount in counts.items()],
            )

    def counts(self) -> Counts:
        """Returns the usage totals (cache hits, tokens, seconds and so on) since the cache file was created.

        Each key is a pair of who used the cache and what was counted.
        """
        with self._named():
            return {(whose, what): amount for whose, what, amount in self._base.execute("SELECT * FROM counts")}

    def close(self) -> None:
        """Flushes the write-ahead log into the database file, which is then self-contained, and closes it."""
        with self._named():
            self._base.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            self._base.close()

    @contextmanager
    def _named(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError, ValueError, TypeError) as error:
            raise RaftError(
                f"{self._path}: cannot be read or written ({error}); free space there, or delete it and its -wal file: "
                "the texts in it are then generated again"
            ) from error


@dataclass
class CachedGenerate:
    """Wraps a `Generate` function with a persistent cache.

    All cache misses of a call are generated together. A text depends only on its own request, scope and seed, not on
    the caller, the time or other requests. Duplicate requests in a call are generated once. Failures are not cached, so
    they are retried next time.
    """

    generate: Generate
    identity: str
    """Which model it is, weights and precision included, but no secrets: part of the key of its texts."""
    store: Store
    whose: str
    """The owner under which usage is counted. The counters are `hits`, `misses`, `failed`, `truncated` and `too_long`
    (requests), `input_tokens`, `output_tokens` (of what was generated), `seconds` (waited for the model)."""
    scope: str
    """The cache namespace. Requests of different scopes are independent: a text of one never turns up in another, whose
    result would then depend on which was first."""
    spent: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    """The counts of this object alone."""

    def __call__(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        """Returns one completion per request, from the cache if possible. `seed` is the run's seed."""
        options = (sampling["temperature"], sampling["max_new_tokens"], sampling["seed"], sampling.get("schema"))
        common = [self.identity, self.scope, *options]
        if (top_p := sampling.get("top_p", 1.0)) < 1:
            common.append(top_p)

        def key_of(request: Request) -> bytes:
            return _key([*common, *request.key])

        keys = list(map(key_of, requests))
        wanted = dict(zip(keys, requests, strict=True))
        known = self.store.get(list(wanted))
        missing = {key: request for key, request in wanted.items() if key not in known}
        sampling["seed"] = int.from_bytes(_key(common)[:4]) % 2**31
        start = time.monotonic()
        try:
            completions = self.generate(list(missing.values()), **sampling) if missing else []
        except RaftError:
            if received := getattr(self.generate, "received", None):  # by an `Endpoint`, before its credit ran out
                self._keep({key_of(request): one for request, one in received}, len(known), start)
            raise
        made = dict(zip(missing, completions, strict=True))
        self._keep(made, len(known), start)
        found = known | made
        return [found[key] for key in keys]

    def _keep(self, made: dict[bytes, Completion], hits: int, start: float) -> None:
        """Caches the newly generated completions `made`, and adds to the counters of hits, tokens and time.

        `start` is the `time.monotonic()` at which generation began.
        """
        amounts = {
            "hits": hits,
            "misses": len(made),
            "failed": sum(one.failed is not None for one in made.values()),
            "seconds": time.monotonic() - start if made else 0,
        }
        for what in ("truncated", "too_long", "input_tokens", "output_tokens"):
            amounts[what] = sum(getattr(one, what) for one in made.values())
        for what, amount in amounts.items():
            self.spent[what] += amount
        counts = {(self.whose, what): amount for what, amount in amounts.items() if amount}
        # A server may be started again with a longer context; that of a local model is a part of its identity.
        served = self.identity.startswith(("http://", "https://"))
        kept = {key: one for key, one in made.items() if one.failed is None and not (served and one.too_long)}
        self.store.put(kept, counts)


def across_runs(generate: Generate, model: Sequence[Any]) -> Generate:
    """Returns `generate` with each call kept in the user's cache, for the other runs of the same `model`."""

    def shared(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        key = ["texts", model, sampling, [request.key for request in requests]]
        return reused(key, list[Completion], partial(generate, requests, **sampling))

    return shared


def usage(spent: Mapping[str, float], price: RefineModelConfig) -> dict[str, float]:
    """Returns a model's number of uncached requests (`asks`), `input_tokens`, `output_tokens` and `cost`.

    `spent` holds the model's usage counters, and `price` its prices per million tokens.
    """
    cost = (spent["input_tokens"] * price.input_cost + spent["output_tokens"] * price.output_cost) / 1e6
    tokens = {what: int(spent[what]) for what in ("input_tokens", "output_tokens")}
    return {"asks": int(spent["misses"]), **tokens, "cost": round(cost, 6)}


def spending(counts: Counts, before: Counts, refine: RefineConfig) -> dict[str, Any]:
    """Summarises the requests, time and cost of stage 1 from the cache's counters.

    For this run, `cache` has the requests' `hits` and `misses`, and `stages` has each stage's `rows`, its workers'
    `seconds` (waiting for models included) and `rows_per_second` per worker.

    For all runs together, `models` and `roles` have `asks`, `failed`, `truncated`, `input_tokens`, `output_tokens`,
    `seconds` of waiting and `cost`.

    `mostly` names the roles whose requests were mostly `truncated`, `too_long` or `failed`. Only this run counts if the
    role made requests in it, since the cause may have been fixed.

    Args:
        counts: the counters since the run folder was created, killed runs included.
        before: the counters when this run began.
    """
    now = defaultdict(float, {key: amount - before.get(key, 0.0) for key, amount in counts.items()})
    stages = {}
    for stage in ("rewrite", "fuse"):
        rows, seconds = int(now[stage, "rows"]), now[stage, "seconds"]
        each = round(rows / seconds, 3) if seconds else None
        stages[stage] = {"rows": rows, "seconds": round(seconds, 3), "rows_per_second": each}
    roles: dict[str, defaultdict[str, float]] = defaultdict(lambda: defaultdict(float))
    models: dict[str, defaultdict[str, float]] = defaultdict(lambda: defaultdict(float))
    for (whose, what), amount in sorted(counts.items()):
        if model := whose.partition(" ")[2]:  # else a stage
            roles[whose][what] += amount
            models[model][what] += amount

    def told(spent: Mapping[str, float], model: str) -> dict[str, Any]:
        price = refine.models.get(model, RefineModelConfig())
        counted = {what: int(spent[what]) for what in ("failed", "truncated")}
        return usage(spent, price) | counted | {"seconds": round(spent["seconds"], 3)}

    def mostly(role: str, what: str) -> bool:
        last = now if now[role, "misses"] else counts
        return 2 * last.get((role, what), 0) > last.get((role, "misses"), 0)

    return {
        "mostly": {role: what for role in roles for what in ("truncated", "too_long", "failed") if mostly(role, what)},
        "cache": {what: int(sum(now[role, what] for role in roles)) for what in ("hits", "misses")},
        "stages": stages,
        "models": {model: told(spent, model) for model, spent in sorted(models.items())},
        "roles": {role: told(spent, role.partition(" ")[2]) for role, spent in roles.items()},
    }


def _key(parts: list[Any]) -> bytes:
    text = json.dumps(parts, ensure_ascii=False, sort_keys=True)
    return bytes.fromhex(text_hash(text))
