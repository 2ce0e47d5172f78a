"""Reads a preset or YAML file plus `key=value` overrides into a `Config`, and writes one back.

A file may name another to start from: `extends: NAME`. OmegaConf reads and resolves (`${run.seed}`,
`${oc.env:HOME}`), pydantic makes the `Config`, and `keys` says what it refuses. Whether the values make sense
together is for `checks`.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import date
from functools import cache
from operator import attrgetter, eq
from pathlib import Path
from typing import Any, get_args

import yaml
from omegaconf import OmegaConf
from omegaconf._yaml import get_yaml_loader
from omegaconf.errors import OmegaConfBaseException
from pydantic import TypeAdapter, ValidationError

import raft_ray
from raft_ray.compat.added_keys import ADDED_AFTER_FORMAT_1, ADDED_KEYS
from raft_ray.compat.formats import config_format, named_format
from raft_ray.compat.old_keys import translate
from raft_ray.compat.removed_keys import with_nearest_settings, without_removed_keys
from raft_ray.config import Balance, Config, DataConfig, DistillConfig, Dtype, Loss, Method, ModelConfig, Target
from raft_ray.config.keys import (
    hints,
    is_section,
    key_at,
    keys,
    nearest,
    number_for_boolean,
    refusal,
    removal_hint,
    type_at,
    without_null,
)
from raft_ray.config.references import (
    at_revision,
    check_no_credentials,
    check_not_varied,
    check_variable_names,
    in_row,
    keep_references,
    leaves,
    shown,
)
from raft_ray.errors import ConfigError, first_line
from raft_ray.storage.files import exists, home, write_whole
from raft_ray.system.machine import gpus_lack_bfloat16, has_cpu_vllm, this_machine

MISSING = "???"
"""The value of a key that has none yet (`data.train`)."""

_KEY = re.compile(r"[A-Za-z_][\w-]{0,63}")

_RESOLVER = re.compile(r"\$\{(?!\s*oc\.env\s*:|[\w.\[\] -]+\})")
"""Matches OmegaConf resolvers other than `oc.env`. They can build sections from strings, which would hide endpoints and
secrets from the checks."""

_MISREAD = re.compile(r"[-+]?0\d|.*:")
"""Numbers that YAML 1.1 reads otherwise than they look: `010` as 8, `1:30` as 90. As texts pydantic makes 10 of the
first and refuses the other."""

_Loader = get_yaml_loader()
for _kind, _make in (("int", yaml.SafeLoader.construct_yaml_int), ("float", yaml.SafeLoader.construct_yaml_float)):
    _Loader.add_constructor(
        f"tag:yaml.org,2002:{_kind}",
        lambda loader, node, make=_make: node.value if _MISREAD.match(node.value) else make(loader, node),
    )

_Layer = tuple[str, dict[str, Any]]
"""One source of config values: its prefix for error messages, and the values."""


def configs_dir() -> Path:
    """The folder of presets and `prompts/`: in the installed package, or at the top of the checkout."""
    package = Path(raft_ray.__file__).parent
    installed = package / "configs"
    return installed if installed.is_dir() else package.parent / "configs"


def presets() -> list[str]:
    """Names of the presets, sorted."""
    return sorted(path.stem for path in configs_dir().glob("*.yaml"))


def load(preset_or_path: str | Config, overrides: list[str] | None = None) -> Config:
    """Loads a preset, YAML file, run folder or `Config`, and applies `key=value` overrides last.

    Environment values (`${oc.env:NAME}`) are resolved to `raft_ray.config.references.Reference` strings. Keys without a
    value stay `MISSING`; `raft_ray.checks.check` reports those that a run needs.

    Raises:
        ConfigError: one line with the file, the key, the accepted values and the nearest valid name.

    Example:
        >>> load("raft", ["learner.lr=1e-4"]).learner.lr
        0.0001
    """
    made = as_written(preset_or_path, overrides)
    # A preset may compare with the very method that the user trains now.
    made.run.baselines = [name for name in dict.fromkeys(made.run.baselines) if name != made.distill.method.key]
    if made.run.dir.startswith("~"):  # Shells do not expand `~` after `=`.
        made.run.dir = str(home(made.run.dir))
    if made.model.revision:
        made.model.path, made.model.revision = at_revision(made.model.path, made.model.revision), None
    # All that is encoded for a run names the same day.
    made.model.date = made.model.date or date.today().isoformat()
    if made.model.dtype is Dtype.auto:
        made.model.dtype = device_dtype(made)
    return made


def device_dtype(config: Config) -> Dtype:
    """Returns what `model.dtype=auto` means on the devices that `config` uses, or will be placed on."""
    gets_gpus = "learner.num_gpus" in config.run.auto and not has_cpu_vllm() and this_machine().gpus
    if not (gets_gpus or any(role.num_gpus for role in (config.rollout, config.teacher, config.learner))):
        return of_cpu()
    return Dtype.float32 if gpus_lack_bfloat16() else Dtype.bfloat16


def as_written(preset_or_path: str | Config, overrides: list[str] | None = None) -> Config:
    """Loads a config like `load`, but resolves nothing that depends on the date, the machine or the user.

    Use it to write a file that is read later or elsewhere.
    """
    files = [("", shown(preset_or_path))] if isinstance(preset_or_path, Config) else _files(_find(preset_or_path))
    layers = [*files, *(("", _parse(each)) for each in overrides or [])]
    layers = [(where, _without_measured_rate(values)) for where, values in layers]
    defaults = Config(model=ModelConfig(dtype=Dtype.auto))
    made = make(defaults, layers)
    if made.data.domains:
        _take_domain_sources(made.data, layers)
    if made.run.auto:
        made.run.auto = _left_to_choose(made, defaults, layers)
    return made


def _take_domain_sources(data: DataConfig, layers: list[_Layer]) -> None:
    """Sets `data.train` and `data.test` to the sources of `data.domains`, in the place of those of a preset.

    An override of `data.test` wins, so that a run's model can be asked other questions.
    """
    given = [values.get("data") or {} for _, values in layers]
    overrides = [each for each, (where, _) in zip(given, layers, strict=True) if not where and "domains" not in each]
    first = next(place for place, each in enumerate(given) if "domains" in each)
    sources = list(data.domain_sources("train").values())
    for each in [*given[first + 1 :], *overrides]:
        if each.get("train", sources) != sources and "domains" not in each:
            raise ConfigError("data.train: data.domains names the training rows; leave it out, or set data.domains={}")
    data.train = sources
    if not any("test" in each for each in overrides):
        data.test = list(data.domain_sources("test").values()) or None


def _left_to_choose(config: Config, defaults: Config, layers: list[_Layer]) -> list[str]:
    """Returns the keys of `run.auto` that the user has not set. A file that `show-config` wrote lists these keys and
    holds their defaults as well, so in the file with the list only another value counts as set."""
    set_later: set[str] = set()
    for _, values in reversed(layers):
        if "auto" in values.get("run", {}):
            break
        set_later.update(".".join(map(str, path)) for path, _ in leaves(values))
    values, usual = flatten(config), flatten(defaults)
    for key in config.run.auto:
        if key not in values:
            raise ConfigError(f"run.auto: there is no key {key}{removal_hint(key) or nearest(key, list(values))}")
    left = [key for key in config.run.auto if key not in set_later]
    if "model.dtype" in left and config.model.dtype is not Dtype.auto:  # `load` has resolved the default.
        usual["model.dtype"] = shown(device_dtype(config))
    return [key for key in left if values[key] == usual[key]]


def set_value(config: Config, key: str, value: Any) -> None:
    """Sets a dotted key of `config` in place, without validating the value."""
    section, _, name = key.rpartition(".")
    setattr(attrgetter(section)(config), name, value)


def _nested(values: dict[str, Any]) -> dict[str, Any]:
    """Turns `{"learner.lr": 1e-4}` into `{"learner": {"lr": 1e-4}}`."""
    root: dict[str, Any] = {}
    for key, value in values.items():
        *sections, name = key.split(".")
        place = root
        for section in sections:
            place = place.setdefault(section, {})
        place[name] = value
    return root


def of_cpu() -> Dtype:
    """Returns the dtype for models on this machine's CPU: bfloat16 if the CPU supports it natively, otherwise float32.

    Other CPUs (most laptops, AMD before Zen 4, Intel's servers before 2023) convert every bfloat16 number to and fro,
    which takes about three times as long as float32.
    """
    import torch

    has = torch.cpu.get_capabilities()
    # ARM's flag is called bf16.
    return Dtype.bfloat16 if any(has.get(flag) for flag in ("avx512_bf16", "amx_bf16", "bf16")) else Dtype.float32


def save(config: Config, path: str | Path) -> None:
    """Write all keys of `config` to the YAML file `path`; what came from the environment as its reference.
    `run.resume` and `run.allow_changes` hold for one command, and are written as false."""
    write_whole(Path(path), to_yaml(replace(config, run=replace(config.run, resume=False, allow_changes=False))))


def to_yaml(config: Config) -> str:
    """All keys of `config` as YAML, which `load` reads back; what came from the environment as its reference."""
    return OmegaConf.to_yaml(OmegaConf.create(shown(config)))


def flatten(config: Config) -> dict[str, Any]:
    """Dotted key -> value as it is written and compared: references for what came from the environment.

    Example:
        >>> flatten(Config())["distill.top_k"]
        512
    """
    return {key: shown(attrgetter(key)(config)) for key in keys()}


def for_method(config: Config, method: str, overrides: dict[str, Any] | None = None) -> Config:
    """Derives the config that trains `method` as a baseline or as one of the methods of a comparison.

    A method other than the config's own starts from its plain form (`as_named`). Stage 1 is turned off if the method
    trains on gold answers.

    Args:
        overrides: the values to apply, by default the method's entry in `run.overrides`.

    Raises:
        ConfigError: if the overrides have unknown keys or invalid values.

    Example:
        >>> baseline = for_method(load("raft"), "sft")
        >>> baseline.target.value, baseline.refine.enabled
        ('gold', False)
    """
    distill = config.distill
    if Method(method).key != distill.method.key:
        distill = replace(_without_rehearsal(as_named(distill)), method=Method(method))
        if config.distill.method.spec.rehearsal:
            distill.temperature = DistillConfig.temperature
    baseline = replace(config, run=replace(config.run, baselines=[], overrides={}), distill=distill)
    own = (f"run.overrides.{method}: ", shown(config.run.overrides.get(method) or {}))
    where, values = own if overrides is None else ("", shown(overrides))
    if dict(leaves(values)).get(("distill", "rehearsal", "rows")) == 0:
        baseline.distill = _without_rehearsal(distill)
    made = make(baseline, [(where, values)])
    made.refine.enabled &= made.target is not Target.gold
    return made


def as_named(distill: DistillConfig) -> DistillConfig:
    """Returns a copy of the `distill` settings with all additions to the method's standard form turned off.

    These are a custom target or loss, rehearsal, neighbours, damping, rewordings, the pool, the user's own streams, a
    λ of 0 and `off_policy`. A method that replays keeps its rehearsal.
    """
    rehearsal = distill.rehearsal if distill.method.spec.rehearsal else replace(distill.rehearsal, rows=0)
    balance = Balance.ema if distill.fixed_lambda == 0 else distill.balance
    distill = _without_rehearsal(replace(distill, balance=balance))
    distill = replace(distill, rehearsal=rehearsal, rewordings=0, pool=replace(distill.pool, rows=0))
    return replace(distill, target=Target.auto, loss=Loss.ce, off_policy=False, streams={})


def _without_rehearsal(distill: DistillConfig) -> DistillConfig:
    """Returns a copy of the `distill` settings without rehearsal, and without neighbours and damping, which need it."""
    return replace(
        distill,
        rehearsal=replace(distill.rehearsal, rows=0),
        neighbours=replace(distill.neighbours, rows=0),
        damping=replace(distill.damping, rank=0),
    )


def make(below: Config, layers: list[_Layer]) -> Config:
    """Merges `layers` over the config `below` in order, resolves references and validates the result.

    Raises:
        ConfigError: for the first invalid value, naming the layer that set it.
    """
    made = _validated(below, layers)
    if (stream := made.distill.method.spec.rehearsal) and not below.distill.rehearsal.rows:
        rehearsal = {"kind": "replay_kl", "rows": made.learner.global_batch_size, "weight": stream.kl}
        rehearsal |= {"every": 1, "front_load": 0.0, "max_drift": None}
        rehearsal["count"] = max(made.distill.rehearsal.count, made.learner.global_batch_size)
        own = ("", {"distill": {"temperature": 1.0, "rehearsal": rehearsal}})
        # The method's own values replace those of a preset for another method, and none that the user has set.
        named = (place for place, (_, values) in enumerate(layers) if "method" in (values.get("distill") or {}))
        first_override = next((place for place, (where, _) in enumerate(layers) if not where), len(layers))
        place = min(max(named, default=0), first_override)
        return _validated(below, [*layers[:place], own, *layers[place:]])
    return made


def _validated(below: Config, layers: list[_Layer]) -> Config:
    raw = shown(below)
    for _, values in layers:
        raw = _merged(raw, _without_measured_rate(values))

    def where(path: tuple[Any, ...]) -> str:
        """Returns the error message prefix of the last file or override that sets `path`, its parent or a child."""
        sets = (
            where
            for where, values in reversed(layers)
            for at, _ in leaves(values)
            if all(map(eq, at, path, strict=False))
        )
        return next(sets, "")

    resolved: Any = raw
    if "${" in str(raw):  # OmegaConf takes a while for all keys.
        for at, value in leaves(raw):
            if _RESOLVER.search(str(value)) and not _takes_number(in_row(at) or at):
                raise ConfigError(f"{where(at)}{'.'.join(map(str, at))}: write ${{oc.env:NAME}} or ${{another.key}}")
        try:
            resolved = OmegaConf.to_container(OmegaConf.create(raw), resolve=True)
        except OmegaConfBaseException as error:
            key = getattr(error, "full_key", None) or ""
            raise ConfigError(f"{where(tuple(key.split('.')))}{key}: {first_line(error)}") from error
    check_no_credentials(resolved)
    for at, value in leaves(resolved):
        if isinstance(value, str) and (what := _unfit(value)):
            raise ConfigError(f"{where(at)}{'.'.join(map(str, at))}: has {what}")
    for at, value in leaves(resolved):
        if value in ("None", "none") and without_null(kind := type_at(at)) != kind:  # It would name a file or folder.
            raise ConfigError(f"{where(at)}{'.'.join(map(str, at))}={value}: for no value write null")
    check_variable_names(resolved)
    if path := number_for_boolean(resolved):
        raise ConfigError(f"{where(path)}{refusal(path, raw)}")
    try:
        made: Config = _adapter().validate_python(resolved)
    except ValidationError as error:
        first = error.errors(include_url=False)[0]
        path = key_at(first["loc"])
        raise ConfigError(f"{where(path)}{refusal(path, raw, first['type'])}") from error
    check_not_varied(raw, made.compare.grid, {"run": made.run.baselines, "compare": made.compare.methods})
    keep_references(made, raw)
    return made


def _without_measured_rate(values: dict[str, Any]) -> dict[str, Any]:
    """Turns `learner.measure_lr` off in a file or override that sets `learner.lr` alone, so that its rate is used."""
    learner = values.get("learner")
    if isinstance(learner, dict) and "lr" in learner:
        return values | {"learner": {"measure_lr": False} | learner}
    return values


def _takes_number(path: tuple[Any, ...]) -> bool:
    """Returns whether the config key at `path` takes an integer or a float.

    A `${...}` expression in such a key cannot hide the address of an endpoint or a secret.
    """
    return get_args(without_null(type_at(path)))[:1] in ((int,), (float,))


def _unfit(text: str) -> str | None:
    """Returns the problem and its fix if `text` cannot be stored in a path or UTF-8 file, or else None."""
    if "\0" in text:
        return "a NUL character; write a text with backslashes in single quotes"
    encoding = sys.getfilesystemencoding()
    try:
        text.encode(encoding)
    except UnicodeEncodeError:
        if encoding == "utf-8":
            return "bytes that are not UTF-8; write it in UTF-8, and rename a file that is called so"
        return f"characters that the locale's encoding ({encoding}) lacks; export PYTHONUTF8=1"
    return None


@cache
def _adapter() -> TypeAdapter[Config]:
    return TypeAdapter(Config)


def _merged(below: Any, above: Any, path: tuple[str, ...] = ()) -> Any:
    """Merges `above` over `below` recursively.

    An empty section, as when all its keys are commented out, changes nothing. Any other empty mapping, such as
    `compare.grid={}`, clears the value below.
    """
    if isinstance(below, dict) and above == {} and is_section(type_at(path)):
        return below
    if not (above and isinstance(below, dict) and isinstance(above, dict)):
        return above
    given = {str(name): value for name, value in above.items()}
    return below | {name: _merged(below.get(name), value, (*path, name)) for name, value in given.items()}


def _preset(name: str) -> Path | None:
    """The file of a preset; none where no preset has the name."""
    path = configs_dir() / f"{name}.yaml"
    return path if "/" not in name and path.is_file() else None


def _find(preset_or_path: str) -> Path:
    """The YAML file that `preset_or_path` names. Raises `ConfigError`."""
    path = home(preset_or_path)
    for file in (path / "config.yaml", _preset(preset_or_path), path):
        if file and file.is_file():
            return file
    if not exists(path / "config.yaml") and path.is_dir():
        raise ConfigError(f"{path}: a folder without a config.yaml; name a preset, a YAML file or a run folder")
    if path.suffix in (".yaml", ".yml") or "/" in preset_or_path:
        raise ConfigError(f"{path}: no such config file{'' if path.suffix else ' or run folder'}")
    hint = nearest(preset_or_path, presets())
    raise ConfigError(f"no preset is called {preset_or_path}{hint} (presets: {', '.join(presets())})")


def _files(path: Path, inner: tuple[Path, ...] = ()) -> list[_Layer]:
    """Reads a YAML file and the files that it extends as layers, the outermost base first.

    Args:
        inner: the files that extend `path`, for detecting cycles.
    """
    if path.resolve() in [other.resolve() for other in inner]:
        names = " -> ".join(other.name for other in (*inner, path))
        raise ConfigError(f"{inner[0]}: extends goes round in a circle ({names})")
    content = read(path)
    base = content.pop("extends", None)
    if base is None and is_stored(path, content):
        # A run stores every key, so a key that is missing is newer than the run.
        earlier = ADDED_KEYS | (ADDED_AFTER_FORMAT_1 if config_format(content) == 1 else {})
        return [
            (f"{path}: ", _nested(earlier)),
            (f"{path}: ", without_removed_keys(with_nearest_settings(translate(content)))),
        ]
    if base is None:
        return [(f"{path}: ", content)]
    if not isinstance(base, str):
        raise ConfigError(f"{path}: extends takes the name of one preset or YAML file")
    beside = path.parent / base
    try:
        # Runs are called after their presets: in `runs/`, `raft` is a folder as well.
        found = beside if beside.is_file() else _preset(base) or _find(base)
    except ConfigError as error:
        raise ConfigError(f"{path}: extends: {error}") from error
    return [*_files(found, (*inner, path)), (f"{path}: ", content)]


def is_stored(path: Path, content: dict[str, Any]) -> bool:
    """Returns whether a file with this content is the `config.yaml` that a run has written."""
    return path.name == "config.yaml" and content.keys() == hints(Config).keys()


def read(path: Path) -> dict[str, Any]:
    """The mapping in a YAML file, references as they are written. Raises `ConfigError`."""
    if path.name == "config.yaml":
        named_format(path.parent)
    try:
        with _as_config_error(str(path)):
            loader = _Loader(path.read_text(encoding="utf-8"))
            root = loader.get_single_node()
            if root:
                loader.construct_document(root)  # Applies `<<`, and refuses aliases that are too many to walk.
                _fill_sections(root)
            content: Any = root and loader.construct_document(root)  # None for an empty file
    except UnicodeDecodeError as error:
        raise ConfigError(f"{path}: not a text file in UTF-8") from error
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read ({error.strerror or error})") from error
    if not isinstance(content, dict | None):
        raise ConfigError(
            f"{path}: must hold sections such as `learner:` with keys in them; pass a data file after a preset, as in "
            f"raft data.train={path}"
        )
    for key, _ in root.value if content else ():
        if not _KEY.fullmatch(str(key.value)):
            # Do not quote the line: this may be an unrelated, private file.
            what = f"not a config: line {key.start_mark.line + 1} is no `key:` with a value or keys below it"
            if is_section(type_at([str(key.value).partition(".")[0]])):
                what = f"line {key.start_mark.line + 1}: a key stands inside its section, as in `learner: {{lr: 1e-4}}`"
            raise ConfigError(f"{path}: {what}")
    # As in Compose files, keys that start with `x-` only hold YAML anchors.
    return {key: value for key, value in (content or {}).items() if not str(key).startswith("x-")}


def _fill_sections(node: yaml.Node, path: tuple[str, ...] = ()) -> None:
    """Make `{}` of each section whose keys are all commented out. YAML reads it as it reads `lora: null`, which is
    refused: whoever writes that wants something turned off."""
    if not isinstance(node, yaml.MappingNode):
        return
    for place, (key, value) in enumerate(node.value):
        at = (*path, str(key.value))
        if value.tag.endswith(":null") and not value.value and is_section(type_at(in_row(at) or at)):
            node.value[place] = key, yaml.MappingNode("tag:yaml.org,2002:map", [])
        _fill_sections(value, at)


def names(overrides: list[str], key: str) -> bool:
    """Whether one of `overrides` sets `key`, by itself or within its section (`eval={batch: 2}`). Raises `ConfigError`
    for one that cannot be read."""
    found: list[Any] = [_parse(each) for each in overrides]
    for name in key.split("."):
        found = [section[name] for section in found if isinstance(section, dict) and name in section]
    return bool(found)


def _parse(override: str) -> dict[str, Any]:
    """Parses a command-line override such as `learner.lr=1e-4` into nested dicts: `{"learner": {"lr": 1e-4}}`."""
    key, equals, value = override.partition("=")
    override = re.sub(r"(?<=://)\S*@", "...@", override)  # For errors, which go into logs.
    if not equals or not key.strip():
        such = f"data.train={override}" if Path(override).exists() else "learner.lr=1e-4"
        raise ConfigError(f"{override}: not an override; write key=value, such as {such}")
    value = value.strip()
    # What the value of a key that takes text begins with to be read as YAML. All else is a text as it stands: YAML
    # reads 2026_12_20 as a number, *.jsonl as an alias, and of `run #2` the first word.
    opens_yaml = {str: "'\"", str | list[str]: "'\"["}.get(without_null(type_at(key.split("."))))
    is_text = opens_yaml and value.lower() not in ("", "~", "null") and value[0] not in opens_yaml
    with _as_config_error(override if len(override) < 200 else f"{override[:40]}..."):
        made = OmegaConf.create()
        OmegaConf.update(made, key, value if is_text else yaml.load(value, Loader=_Loader))
        parsed: Any = OmegaConf.to_container(made, resolve=False)
    return parsed


@contextmanager
def _as_config_error(where: str) -> Iterator[None]:
    """Raise `ConfigError`, which begins with `where`, for what YAML or OmegaConf refuse in the block."""
    try:
        yield
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
        what = getattr(error, "problem", None) or first_line(error)
        hint = " (a tab, or @ or ` without quotes)" if "cannot start any token" in what else ""
        place = f" in line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise ConfigError(f"{where}: not valid YAML: {what}{hint}{place}") from error
    except (OmegaConfBaseException, ValueError) as error:  # YAML's numbers are Python's: `0x_` is none.
        raise ConfigError(f"{where}: {first_line(error)}") from error
    except RecursionError as error:
        raise ConfigError(f"{where}: nested too deeply; a config has sections with keys in them") from error
