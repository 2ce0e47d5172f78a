"""Adapters for the old names whose successors take other arguments or return something else.

Each entry of `ADAPTERS` is given the successor and returns the object that the old name stands for.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from raft_ray import checks
from raft_ray.compat.old_keys import NOW_NULL, RENAMED_KEYS
from raft_ray.compat.old_names import deprecate, old_keywords
from raft_ray.config import Config, RefineConfig, SimilarityOn, settings
from raft_ray.config.scope import Scope
from raft_ray.errors import DataError, RaftError
from raft_ray.planning import resources


def _subclass(base: type, module: str, **members: Any) -> type:
    """Creates a same-named subclass of `base` with the extra `members`, to emulate the class's deprecated API.

    Its `__module__` is set to `module`, so that pickle finds it under its old import path.
    """
    return type(base.__name__, (base,), {"__module__": module, "__doc__": base.__doc__, **members})


def _capacity(base: type) -> type:
    return _subclass(base, "raft_ray.pipeline", oldest_version=lambda self, step: max(0, step - self.max_staleness))


def _ema_balancer(base: Any) -> type:
    def initialise(self: Any, beta: float = 0.9, eps: float = 1e-8, max_lambda: float | None = None) -> None:
        base.__init__(self, beta, eps, max_lambda)
        self.max_lambda = max_lambda

    return _subclass(base, "raft_ray.losses", __init__=initialise)


def _engine(base: Any) -> type:
    return _subclass(base, "actors.engine", generate=old_keywords(between="before_step")(base.generate))


def _train_step(train_step: Callable[..., Any]) -> Callable[..., Any]:
    from raft_ray.distill.balancers import Balancer

    def call(engine: Any, batches: Any, *, balancer: Any, hold: bool, **keywords: Any) -> Any:
        return train_step(engine, batches, balancer=balancer or Balancer(0.0), keep_graph=hold, **keywords)

    return call


def _with_old_keys(by_key: dict[str, Any]) -> dict[str, Any]:
    return by_key | {
        old: NOW_NULL.get(old) if by_key[new] is None else by_key[new] for old, new in RENAMED_KEYS.items()
    }


def _check(config: Config, *, trains: bool = True) -> None:
    checks.check(config, Scope.ALL if trains else Scope.EVALUATE)


def _required_resources(config: Config) -> tuple[float, float]:
    methods = [config, *(settings.for_method(config, name) for name in config.run.baselines)]
    return resources.required_resources(map(resources.stage2, methods))


def _read_refined(folder: Path) -> list[Any]:
    from raft_ray.refine.schema import REFINED_SCHEMA, part_files, read_refined

    if not (files := part_files(folder)):
        raise DataError(f"{folder}: no refined rows there (part-*.parquet); run `raft-ray refine` first")
    return sorted(read_refined(files, REFINED_SCHEMA.names), key=lambda row: row["row"])


def _read_summary(folder: Path) -> dict[str, Any]:
    from raft_ray.json_files import read_json
    from raft_ray.refine.schema import SUMMARY

    if not (folder / SUMMARY).exists():
        raise DataError(f"{folder}: no {SUMMARY} there, so stage 1 did not finish; run it again")
    summary: dict[str, Any] = read_json(folder / SUMMARY)
    return {"acceptance": summary["accepted"] / summary["rows"], **summary}


def _domains(domains: dict[str, Any]) -> dict[str, Callable[..., Any]]:
    from raft_ray.data.domains import domain_records

    return {name: partial(domain_records, name) for name in domains}


@dataclass(frozen=True)
class RefinePrompts:
    """The prompt templates for rewriting, merging and judging answers, as the deprecated `Refiner` API takes them."""

    rewrite: str
    fuse: str = ""
    judge: str = ""


def named_judges(names: list[str], embedder: Any, similarity_on: SimilarityOn = SimilarityOn.answer) -> list[Any]:
    """Builds the answer scorers listed in `names` for the deprecated call `make_judges(names, embedder)`.

    Each is an object with a `name` and a method `score`, as in the first release.
    """
    from raft_ray.refine.judges import make_judges

    config = RefineConfig(judges=list(names), similarity_on=similarity_on)
    no_models: dict[str, Any] = {}
    judges = make_judges(config, getattr(embedder, "embed", embedder), "", no_models.__getitem__)
    return [SimpleNamespace(name=name, score=judge) for name, judge in judges.items()]


class _Refiner:
    """A wrapper that keeps the first release's API of `Refiner`, which rewrites a data set's answers before training.

    It takes its models and judges as arguments, and returns new rows instead of changing them in place.
    """

    def __init__(
        self,
        config: RefineConfig,
        *,
        seed: int,
        rewriter: Any,
        fuser: Any,
        embedder: Any,
        judges: Sequence[Any],
        prompts: RefinePrompts,
    ) -> None:
        from raft_ray.refine.refiner import Refiner

        def generate(role: str, requests: Sequence[Any], **sampling: Any) -> Any:
            asks = [SimpleNamespace(**vars(request), draw=request.sample_index) for request in requests]
            return {"rewriter": rewriter, "fuser": fuser}[role](asks, **sampling)

        config = replace(config, entailment_model=None, refuse_added_claims=False)
        embed = getattr(embedder, "embed", embedder)
        self._refiner = Refiner(config, seed, embed, asdict(prompts), lambda role, _: partial(generate, role))
        vars(self._refiner)["_judges"] = {judge.name: judge.score for judge in judges}
        self._fuses = fuser is not None

    def refine(self, rows: Sequence[Any]) -> list[Any]:
        refined = self.rewrite(rows)
        self.fuse(refined)
        return refined

    def rewrite(self, rows: Sequence[Any]) -> list[Any]:
        from raft_ray.refine.refiner import unrefined

        refined = [unrefined(row) for row in rows]
        self._refiner.rewrite(refined)
        return refined

    def fuse(self, refined: list[Any]) -> None:
        if self._fuses:
            self._refiner.fuse(refined)


ADAPTERS: dict[str, Callable[[Any], Any]] = {
    "raft_ray.losses.topk_kl_from_hidden": old_keywords(chunk="chunk_size"),
    "raft_ray.losses.sft_loss": old_keywords(chunk="chunk_size"),
    "raft_ray.losses.EmaBalancer": _ema_balancer,
    "raft_ray.pipeline.Capacity": _capacity,
    "raft_ray.settings.flatten": lambda flatten: lambda config: _with_old_keys(flatten(config)),
    "raft_ray.settings.keys": lambda keys: lambda: _with_old_keys(keys()),
    "raft_ray.settings.check": lambda _: _check,
    "raft_ray.settings.required_resources": lambda _: _required_resources,
    "raft_ray.settings.load_saved": lambda load: lambda path: load(str(path)),
    "raft_ray.settings.distils": lambda _: lambda config: config.uses_distillation,
    "raft_ray.preflight.target_of": lambda _: lambda config: config.target,
    "raft_ray.refine.Refiner": lambda _: _Refiner,
    "raft_ray.refine.prompts.RefinePrompts": lambda _: RefinePrompts,
    "raft_ray.refine.read_refined": lambda _: _read_refined,
    "raft_ray.refine.read_summary": lambda _: _read_summary,
    "raft_ray.domains.DOMAINS": _domains,
    "raft_ray.domains.chemistry.rows": lambda records: partial(records, "chemistry"),
    "raft_ray.domains.geography.rows": lambda records: partial(records, "geography"),
    "raft_ray.step.train_step": _train_step,
    "actors.engine.Engine": _engine,
}
_SERVED: dict[str, Any] = {}


def adapted_successor(old: str, successor: Any) -> Any:
    """Returns the object to serve for the deprecated import name `old`, given its replacement `successor`.

    If the API has changed, this is a wrapper with the old API, the same one at every call. Otherwise it is `successor`.
    """
    if old in ADAPTERS and old not in _SERVED:
        _SERVED[old] = ADAPTERS[old](successor)
    return _SERVED.get(old, successor)


def report_main() -> None:
    """Runs `python -m raft_ray.report RUN`, which prints the path of the page."""
    from raft_ray.report import write_report

    deprecate("python -m raft_ray.report", "raft-ray report")
    if len(sys.argv) != 2:
        sys.exit("usage: python -m raft_ray.report RUN")
    try:
        print(write_report(Path(sys.argv[1])))
    except RaftError as error:
        print(error, file=sys.stderr)
        sys.exit(error.exit_code)
