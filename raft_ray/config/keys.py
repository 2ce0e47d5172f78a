"""Reads the config keys, their types and their descriptions from the dataclasses, and words validation errors.

A pydantic error becomes one line with the key, its value, the accepted values and the nearest valid key.
"""

import ast
import difflib
import inspect
import json
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache, reduce
from itertools import pairwise
from operator import or_
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from omegaconf import OmegaConf

from raft_ray.compat.removed_keys import REMOVED_KEYS
from raft_ray.config import Config
from raft_ray.config.kinds import ImportPath
from raft_ray.config.references import leaves, shown


@cache
def keys(section: Any = Config, prefix: str = "") -> dict[str, Any]:
    """Dotted key -> type, of all keys that can be set."""
    found: dict[str, Any] = {}
    for name, kind in hints(section).items():
        found |= keys(kind, f"{prefix}{name}.") if is_section(kind) else {f"{prefix}{name}": kind}
    return found


@cache
def hints(section: Any) -> dict[str, Any]:
    """The keys of a section, which is a dataclass, with their types; ranges are part of these."""
    types = get_type_hints(section, include_extras=True)
    return {each.name: types[each.name] for each in fields(section)}


def is_section(kind: Any) -> bool:
    """Whether a type is that of a section of the config, which has keys of its own."""
    return isinstance(kind, type) and is_dataclass(kind)


def entry_type(kind: Any) -> Any:
    """Returns the dataclass `X` if the type annotation `kind` is `dict[str, X]`, and otherwise None.

    This recognises config keys such as `refine.models`, under which the user chooses names and gives each name its own
    group of settings. `X` defines the settings that such a group may have.
    """
    inner = get_args(kind)[1] if get_origin(kind) is dict else None
    return inner if is_section(inner) else None


def type_at(path: Iterable[Any]) -> Any:
    """Returns the type annotation of the config key, section or list item at `path`, such as `("learner", "lr")`.

    The result is None if the config has no such path, or if a value of any type is allowed there.
    """
    kind: Any = Config
    for name in path:
        if is_section(kind):
            kind = hints(kind).get(name)
        elif get_origin(kind) in (list, dict):
            kind = get_args(kind)[-1]
        else:
            return None
    return None if kind is Any else kind


def without_null(kind: Any) -> Any:
    """The type of a key's values other than null."""
    if NoneType not in get_args(kind):
        return kind
    return reduce(or_, (each for each in get_args(kind) if each is not NoneType))


def enum_of(kind: Any) -> type[Enum] | None:
    """Returns the enum class that `kind` is, or with which it begins if it is a union. Returns None for other types."""
    first = get_args(kind)[0] if get_origin(kind) in (Union, UnionType) else kind
    return first if isinstance(first, type) and issubclass(first, Enum) else None


def choices(kind: Any) -> list[str]:
    """Returns the values of `enum_of(kind)`, or an empty list if there is no such enum."""
    return [member.value for member in enum_of(kind) or ()]


def takes(kind: Any) -> str:
    """Describes the values that a config key of type `kind` accepts, such as `one of a, b`, for messages."""
    if get_origin(kind) in (Union, UnionType):
        return ", or ".join(map(takes, get_args(kind)))
    if kind == ImportPath:
        return str(get_args(kind)[-1])
    if allowed := choices(kind):
        return f"one of {', '.join(allowed)}"
    if get_origin(kind) is list and (allowed := choices(get_args(kind)[0])):
        return f"a list of some of {', '.join(allowed)}"
    if is_section(kind):
        return f"keys, such as {{{next(iter(hints(kind)))}: ...}}"
    if entry := entry_type(kind):
        return f"a mapping from names to sections, such as {{mine: {{{next(iter(hints(entry)))}: ...}}}}"
    words = {
        list: "a list, such as [a, b]",
        dict: "a mapping, such as {name: value}",
        int: "a whole number",
        float: "a number",
        bool: "true or false",
        str: "text",
        NoneType: "null",
    }
    return words[get_args(kind)[0] if get_origin(kind) is Annotated else get_origin(kind) or kind]


def nearest(word: str, possible: Iterable[str]) -> str:
    """`; did you mean X?`, or nothing if no name is near `word`."""
    match = difflib.get_close_matches(word, list(possible), n=1, cutoff=0.6)
    return f"; did you mean {match[0]}?" if match else ""


_FOREIGN_NAMES = {
    "data.train": "dataset dataset_name train_file train_files",
    "distill.fixed_lambda": "kl_coef kl_loss_coef",
    "distill.rehearsal.rows": "share",
    "eval.every": "eval_steps test_freq",
    "learner.checkpoint_every": "save_freq save_steps",
    "learner.epochs": "num_epochs num_train_epochs total_epochs",
    "learner.global_batch_size": "batch_size per_device_train_batch_size ppo_mini_batch_size train_batch_size",
    "learner.grad_clip": "max_grad_norm",
    "learner.keep": "save_total_limit",
    "learner.lora.rank": "lora_r",
    "learner.lr": "learning_rate",
    "learner.max_tokens_per_microbatch": "gradient_accumulation_steps micro_batch_size ppo_micro_batch_size_per_gpu",
    "learner.num_workers": "n_gpus_per_node",
    "learner.warmup_steps": "warmup_ratio",
    "model.context": "max_length max_model_len max_seq_length",
    "model.dtype": "bf16 fp16 torch_dtype",
    "model.path": "model_name model_name_or_path",
    "rollout.max_failures": "tries",
    "rollout.max_new_tokens": "max_completion_length max_response_length response_length",
    "run.dir": "default_local_dir output_dir",
    "run.resume": "resume_from_checkpoint",
    "run.trackers": "logger report_to",
    "teacher.path": "teacher_model teacher_model_name_or_path teacher_model_server_url",
}
"""For each key, its names in TRL, verl and other libraries, which fuzzy matching would not find."""
_AMBIGUOUS_NAMES = {
    "batch_size global_batch_size per_device_eval_batch_size": "eval.batch refine.batch rollout.batch_rows",
    "batch_size max_tokens_per_microbatch micro_batch_size": "teacher.tokens",
    "base_url model_name model_name_or_path url": "teacher.path",
    "num_workers workers": "refine.workers rollout.actors teacher.actors",
    "max_completion_length max_response_length response_length": "refine.max_new_tokens eval.domain_max_new_tokens",
}
"""Suggestions for names whose meaning depends on the section. `_FOREIGN_NAMES` would suggest another role's key."""


def removal_hint(key: str) -> str:
    """Returns the end of the error message for a key that an earlier release had, and "" for any other key."""
    instead = next((text for name, text in REMOVED_KEYS.items() if f"{key}.".startswith(f"{name}.")), None)
    return f"; it was removed, so leave it out: {instead}" if instead else ""


def nearest_key(key: str) -> str:
    """Returns the end of the error message for an unknown config key, such as `; did you mean learner.lr?`.

    Known alternative names are looked up first. Next comes a more deeply nested key whose name begins the unknown name
    (`data.columns.prompt` for `data.prompt_field`), then a similarly spelled key, then a longer name in a similar
    section (`distill.temperature` for `distil.temp`), then keys of the same name in other sections. Without a match,
    the hint lists the keys of the section, or the sections.
    """
    if hint := removal_hint(key):
        return hint
    section, _, name = key.rpartition(".")
    last = {known: known.rpartition(".")[2] for known in keys()}
    own = [known for known in keys() if known.startswith(f"{section}.")]
    deeper = [known for known in own if known.count(".") > key.count(".") and name.startswith(last[known])]
    # A section's name alone makes its keys alike.
    alike = [known for known in keys() if nearest(name, [last[known]])]
    sections = sorted({known.rpartition(".")[0] for known in keys()})
    near = difflib.get_close_matches(section, sections, cutoff=0.8)
    longer = [known for known in keys() if known.rpartition(".")[0] in near and len(name) > 2 and name in last[known]]
    found = (
        [
            known
            for names, meant in _AMBIGUOUS_NAMES.items()
            if name in names.split()
            for known in meant.split()
            if known in own
        ]
        or [known for known, names in _FOREIGN_NAMES.items() if name in names.split()][:1]
        or sorted(deeper, key=len, reverse=True)[:1]
        or (difflib.get_close_matches(key, alike, n=1, cutoff=0.8) if section else [])
        or sorted(longer, key=len)[:1]
        or [known for known in keys() if last[known] == name]
    )
    if found:
        return f"; did you mean {' or '.join(found)}?"
    if own:
        return f"; {section} has {', '.join(known.removeprefix(f'{section}.') for known in own)}"
    top = sorted(hints(Config))
    return nearest(key, [*alike, *top]) or f"; sections are {', '.join(top)}"


def assigned(key: str, value: Any) -> str:
    """`KEY=VALUE` as users write it.

    Example:
        >>> assigned("data.test", None)
        'data.test=null'
    """
    return f"{key}={typed(value)}"


def typed(value: Any) -> str:
    """Formats a config value as it is typed on the command line, such as `null`, `true` or `[1,2]`."""
    if value is None or isinstance(value, bool):
        return json.dumps(value)
    return f"[{','.join(map(str, value))}]" if isinstance(value, list) else str(value)


def key_at(path: tuple[Any, ...]) -> tuple[Any, ...]:
    """Trims a pydantic error location, which may name union members and list items, to its key, section or entry."""
    while path[-1] == "[key]" or not (is_section(type_at(path[:-1])) or get_origin(type_at(path[:-1])) is dict):
        path = path[:-1]
    return path


def number_for_boolean(values: Any) -> tuple[Any, ...] | None:
    """Returns the path of a key that has a number instead of a boolean or vice versa, which pydantic would coerce."""
    for path, value in leaves(values):
        kind = without_null(type_at(path))
        if kind and isinstance(value, bool | int | float) and isinstance(value, bool) != (kind is bool):
            return key_at(path)
    return None


def refusal(path: tuple[Any, ...], values: Any, error: str = "") -> str:
    """Returns the one-line error message for the invalid key, section or entry at `path`.

    Args:
        values: the validated input, with references unresolved because their values may be secret.
        error: the type of the pydantic error.
    """
    key, kind, value = ".".join(map(str, path)), type_at(path), values
    for name in path:  # A reference may stand for all that is around a key.
        value = value[name] if isinstance(value, Mapping) else value
    if kind is None:
        return _unknown(path, value)
    if inside := next((known for known in keys() if known.startswith(f"{key}.")), None):
        return f"{key} is a section, not a key; set a key in it, such as {inside}"
    if error.startswith(("greater_than", "less_than", "finite_number", "predicate_failed")):
        if is_section(kind):
            return f"{key}: a name has letters, digits, - and _ only, and begins with no digit"
        kind = without_null(kind)
        number, *_, words = get_args(get_args(kind)[0] if get_origin(kind) is list else kind)
        return f"{key}={number(value) if isinstance(value, int) else value}: must be {words}"
    if isinstance(value, Mapping) and get_origin(kind) is not dict:
        return f"unknown key {key}.{next(iter(value), '')}; {key} takes {takes(kind)}"
    quotes = " (a number in quotes)" if isinstance(value, float | int) and "text" in takes(kind) else ""
    return f"{assigned(key, value)}: takes {takes(kind)}{quotes}{nearest(str(value), choices(kind))}"


def _unknown(path: tuple[Any, ...], value: Any) -> str:
    key = ".".join(map(str, path))
    if entry_type(type_at(path[:-2])):
        known = hints(type_at(path[:-1]))
        return f"unknown key {key}{nearest(str(path[-1]), known) or '; there are ' + ', '.join(known)}"
    while isinstance(value, Mapping) and value:
        name, value = next(iter(value.items()))
        key += f".{name}"
    return f"unknown key {key}{nearest_key(key)}"


def explained(config: Config) -> str:
    """`settings.to_yaml` with every key's meaning above it; `settings.load` reads it back to the same config."""
    return "\n".join(_lines(Config, shown(config), "")).lstrip("\n") + "\n"


def meanings_of(key: str) -> list[str]:
    """Returns the docstring of a dotted key, followed by the docstrings of its values."""
    *path, name = key.split(".")
    section = type_at(path)
    return list(_comments(section, name, hints(section)[name]))


def _lines(section: type, values: dict[str, Any], indent: str) -> Iterator[str]:
    for name, kind in hints(section).items():
        if is_section(kind):
            yield from () if indent else ("",)
            yield f"{indent}{name}:"
            yield from _lines(kind, values[name], f"{indent}  ")
        else:
            for comment in _comments(section, name, kind):
                # With indent and `# ` it fits 80 columns.
                yield from (f"{indent}# {line}" for line in textwrap.wrap(comment, 74, break_on_hyphens=False))
            entry = OmegaConf.to_yaml(OmegaConf.create({name: values[name]}))
            yield textwrap.indent(entry.rstrip("\n"), indent)


def _comments(section: type, name: str, kind: Any) -> Iterator[str]:
    """Yields the help texts of the config key `name` in the dataclass `section`.

    The key's docstring comes first. It is followed by those of an enum's values or, for a mapping of sections, of their
    keys.
    """
    if text := _docs(section).get(name):
        yield text
    each = get_args(kind)[0] if get_origin(kind) is list else kind
    if enum := enum_of(each):
        meanings = {member.value: _docs(enum).get(member.name) for member in enum}
        if any(meanings.values()):
            yield from (f"{value}: {meaning}" if meaning else value for value, meaning in meanings.items())
        elif each is kind:
            yield f"One of {', '.join(meanings)}."
    if entry := entry_type(kind):
        for key in hints(entry):
            yield f"NAME.{key}: {_docs(entry).get(key, f'default {json.dumps(getattr(entry, key))}')}"


@cache
def _docs(owner: type) -> dict[str, str]:
    """Attribute of a section or an enum -> the docstring under it."""
    docs: dict[str, str] = {}
    (definition,) = ast.parse(inspect.getsource(owner)).body
    assert isinstance(definition, ast.ClassDef)
    for attribute, below in pairwise(definition.body):
        match attribute, below:
            case ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                docs[name] = inspect.cleandoc(text)
    return docs
