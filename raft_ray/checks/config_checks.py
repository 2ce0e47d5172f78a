"""Refuses a config that cannot work, before anything starts: its values, the files and models that its keys name, and
keys that rule each other out.

Each group of rules yields a line for a rule that is broken, with key and fix; the first is raised.
`raft_ray.checks.preflight` then reads the model and the rows themselves.
"""

import sys
from collections.abc import Iterator
from datetime import date
from importlib.metadata import PackageNotFoundError, version
from importlib.util import find_spec
from itertools import chain

from raft_ray.config import (
    Config,
    DistillConfig,
    DomainMetric,
    LearnerConfig,
    LoraBase,
    Loss,
    Optimizer,
    Target,
    TeacherEngine,
)
from raft_ray.config.conflicts import conflicts
from raft_ray.config.import_paths import import_function
from raft_ray.config.keys import assigned, nearest
from raft_ray.config.scope import Scope
from raft_ray.config.settings import MISSING, for_method, make
from raft_ray.config.streams import METHOD_KEYS
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import method_configs, required_resources, stages
from raft_ray.storage.files import split_uri
from raft_ray.system.machine import is_cpu_vllm, lacks_libnuma

SHARED = ("run", "model", "data", "refine", "eval")
"""Sections that belong to the run as a whole, so that all its methods are compared on the same ground."""

_SCHEMES = ("file", "s3", "gs", "gcs", "abfs", "abfss", "hdfs", "viewfs")
"""The URI schemes that pyarrow can open."""


def check(config: Config, scope: Scope = Scope.ALL) -> None:
    """Validates a config, and the prompt files, packages and models that the stages in `scope` need.

    Raises:
        ConfigError: for the first problem.
    """
    check_values(config, scope)
    # Imported here so that the command line starts quickly.
    from raft_ray.evaluate.judged import check_judges
    from raft_ray.models.prompts import load_teacher_template
    from raft_ray.refine.roles import check_model_judges, check_refine

    config, trains = scope.of(config), Scope.TRAIN in scope
    if config.refine.enabled:
        check_refine(config.refine)
    if config.eval.enabled:
        check_judges(config)
        if config.eval.domain_metric is DomainMetric.math and find_spec("math_verify") is None:
            raise ConfigError("eval.domain_metric=math: math-verify is not installed; pip install 'raft-ray[math]'")
    _check_vllm(config, scope)
    for made in method_configs(config):
        if trains:
            _check_packages(made.learner)
            _check_functions(made.distill)
        if trains and made.distill.rewordings:
            check_model_judges("distill.reworder", [made.distill.reworder], made.refine)
        if (trains and made.distill.method.spec.table.teacher_reads_answer) or (
            made.refine.enabled and made.refine.gap
        ):
            load_teacher_template(made.teacher)


def check_values(config: Config, scope: Scope = Scope.ALL) -> None:
    """Raises `ConfigError` for out-of-range values and conflicting keys, regardless of any file's content."""
    make(config, [])
    rules = chain(
        _run_errors(config, scope), conflicts(config), _baseline_errors(config), _local_cpu_errors(config, scope)
    )
    for message in rules:
        raise ConfigError(message)


def needs_stage1(config: Config) -> bool:
    """Returns whether a run's method or any baseline trains on rewritten or fused answers, which stage 1 writes."""
    return any(each.target is not Target.gold for each in method_configs(config))


def _check_vllm(config: Config, scope: Scope) -> None:
    """Raises `ConfigError` if the installed vLLM cannot start the run's engines.

    The standard build finds no device in a process without a GPU; the CPU build is a separate package.
    """
    try:
        on_gpus = not is_cpu_vllm("vllm", version("vllm"))
    except PackageNotFoundError:
        on_gpus = False
    engines = ["rollout", *(f"refine.models.{name}" for name, model in config.refine.models.items() if model.path)]
    if config.plan.uses_teachers and config.teacher.engine is TeacherEngine.vllm:
        engines.append("teacher")
    for one in (each for each in chain(*stages(config, scope)) if each.section in engines):
        if lacks_libnuma():
            raise ConfigError(f"{one.section}: vLLM cannot start without libnuma here; apt-get install libnuma1")
        if (encoding := sys.getfilesystemencoding()) != "utf-8":  # torch reads its own files in the locale's.
            raise ConfigError(f"{one.section}: vLLM needs UTF-8, and the locale has {encoding}; export PYTHONUTF8=1")
        if on_gpus and not one.gpus:
            others = ", and teacher.num_gpus=0.2 learner.num_gpus=0.4 where these shall not compute on the CPU"
            raise ConfigError(
                f"{one.section}.num_gpus=0: the vllm that is installed here computes on GPUs alone; set "
                f"{one.section}.num_gpus=0.4{others if one.section == 'rollout' else ''}"
            )


def _check_functions(distill: DistillConfig) -> None:
    """Raises `ConfigError` if the user's own loss, or the function of one of their streams, cannot be imported."""
    if not isinstance(distill.loss, Loss):
        import_function(distill.loss, "distill.loss")
    for name, stream in distill.streams.items():
        import_function(str(stream.examples), f"distill.streams.{name}.examples")


def _check_packages(learner: LearnerConfig) -> None:
    """Raises `ConfigError` if a learner setting needs an optional package that is not installed."""
    for key, value, usual, package, extra in (
        ("learner.lora.base", learner.lora.base, LoraBase.full, "bitsandbytes", "bitsandbytes"),
        ("learner.optimizer", learner.optimizer, Optimizer.adamw, "bitsandbytes", "bitsandbytes"),
        ("learner.liger", bool(learner.liger), False, "liger_kernel", "liger"),
    ):
        if value != usual and find_spec(package) is None:
            raise ConfigError(
                f"{assigned(key, value)}: the package {package} is not installed; pip install 'raft-ray[{extra}]', or "
                f"set {assigned(key, usual)}"
            )


def _run_errors(config: Config, scope: Scope) -> Iterator[str]:
    """Yields errors in `model.date`, `data.train` and `run.storage`."""
    sources = config.data.sources
    try:
        date.fromisoformat(config.model.date or "2026-01-31")
    except ValueError:
        yield f"model.date={config.model.date}: takes a day such as 2026-01-31, or null for today"
    if scope.reads_rows and (not sources or MISSING in sources or "" in sources):
        yield (
            "data.train is missing: set data.train=FILE (.jsonl, .csv, .parquet ..), a Hugging Face dataset name, "
            "domain:chemistry, or a list of them"
        )
    uri, where = split_uri(config.run.storage or ""), f"run.storage={config.run.storage}"
    if uri is None:
        yield f"{where}: its bucket, host or port cannot be read; write it as in s3://my-bucket/runs"
        return
    if uri.scheme and uri.scheme not in _SCHEMES:
        hint = nearest(uri.scheme, _SCHEMES)
        yield f"{where}: there is no file system {uri.scheme}{hint} (known: {', '.join(_SCHEMES)})"
    if uri.scheme == "file" and (uri.netloc or not uri.path.startswith("/")):
        yield f"{where}: a local URI has three slashes: file:///FOLDER"
    if uri.scheme not in ("", "file", "hdfs", "viewfs") and not uri.netloc:
        yield f"{where}: names no bucket; write {uri.scheme}://BUCKET/FOLDER"


def _baseline_errors(config: Config) -> Iterator[str]:
    """Yields an error message for each invalid item of `run.baselines` and `run.overrides`.

    An item is invalid if it names no method, changes a setting that all methods share, or contradicts itself.
    """
    methods = METHOD_KEYS
    for name in config.run.baselines:
        if name not in methods:
            yield f"run.baselines: there is no method {name}{nearest(name, methods)} (methods: {', '.join(methods)})"
    for name, overrides in config.run.overrides.items():
        where = f"run.overrides.{name}"
        if name not in methods:
            yield f"{where}: there is no such method{nearest(name, methods)} (methods: {', '.join(methods)})"
        if overrides is None:  # taken back from a preset
            continue
        if name == config.distill.method.key:
            yield f"{where}: is distill.method, whose keys are set directly; leave it out, or set {where}=null"
        if not isinstance(overrides, dict) or not all(isinstance(values or {}, dict) for values in overrides.values()):
            yield f"{where}: must hold sections, such as {{learner: {{lr: 1e-4}}}}"
        for section, values in overrides.items():
            if section in SHARED or (section == "distill" and "method" in (values or {})):
                key = "distill.method" if section == "distill" else section
                yield f"{where}.{key}: cannot differ; all methods of a run share it"
    for name in dict.fromkeys([*config.run.overrides, *config.run.baselines]):
        # Keys and values of a method that this run does not train are looked at, too.
        made = for_method(config, name)
        if name in config.run.baselines:
            yield from (f"baseline {name}: {message}" for message in conflicts(made))


def _local_cpu_errors(config: Config, scope: Scope) -> Iterator[str]:
    """Yields an error message if the run's actors need more CPUs than `run.local_cpus` gives the local Ray."""
    cpus = config.run.local_cpus
    if cpus is not None and (needed := required_resources(stages(config, scope))[0]) > cpus:
        yield (
            f"run.local_cpus={cpus}: the roles ask for {needed:g} CPUs; leave it out, or lower rollout.actors, "
            "teacher.actors, learner.num_workers or their num_cpus"
        )
