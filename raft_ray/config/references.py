"""Values that came from the environment (`${oc.env:NAME}`): resolved in memory, and written as a reference."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from raft_ray.errors import ConfigError
from raft_ray.system.hub import commit_of
from raft_ray.system.printable import hide

_VARIABLE = re.compile(r"\$\{oc\.env:\s*([A-Za-z_]\w*)")
_SECRET_FIELD = re.compile(r"(?i)secret|token|passw|key(?!word)|sig|credential")


class Reference(str):
    """A resolved string that remembers its `${...}` reference. Terminal output shows the reference instead."""

    reference: str

    def __new__(cls, value: str, reference: str) -> Reference:
        made = super().__new__(cls, value)
        made.reference = reference
        # Mask each variable separately, since a message may contain only a part of the resolved string.
        names = [name for name in _VARIABLE.findall(reference) if os.environ.get(name)]
        for name in names:
            hide(os.environ[name], f"${{oc.env:{name}}}")
        if not names and "oc.env" in reference:
            hide(value, reference)
        return made

    def __repr__(self) -> str:
        # Ray Train records what its workers are given as text, a whole config among it.
        return repr(self.reference)

    def __reduce__(self) -> tuple[Any, ...]:
        return Reference, (str(self), self.reference)


_SCALARS = frozenset({type(None), bool, int, float, str})
"""The exact types of most values. They are tested first, since `isinstance` with an abstract class is slow."""


def shown(value: Any) -> Any:
    """Converts a config or one of its values to plain dicts, lists and scalars, for saving or printing.

    A value from the environment appears as its `${oc.env:NAME}` expression, not as what that resolved to.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, Reference):
        return value.reference
    if isinstance(value, Enum):
        return value.value
    if is_dataclass(value):
        return {each.name: shown(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, Mapping):
        return {key: shown(each) for key, each in value.items()}
    return [shown(each) for each in value] if isinstance(value, list) else value


def leaves(values: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Yields `(path, value)` for every scalar in nested dicts and lists. A path is a tuple of keys and indices."""
    if isinstance(values, Mapping | list):
        for name, value in values.items() if isinstance(values, Mapping) else enumerate(values):
            if type(value) in _SCALARS:
                yield (*path, name), value
            else:
                yield from leaves(value, (*path, name))
    else:
        yield path, values


def texts(section: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any, str]]:
    """Yields `(key path, container, string)` for every string value in a config section, at any depth.

    The container is the dict or list that holds the string, so assigning to `container[path[-1]]` replaces it.
    """
    owner = vars(section) if is_dataclass(section) else section
    for name, value in owner.items() if isinstance(owner, Mapping) else enumerate(owner):
        if isinstance(value, str) and not isinstance(value, Enum):
            yield (*path, name), owner, value
        elif type(value) not in _SCALARS and (is_dataclass(value) or isinstance(value, Mapping | list)):
            yield from texts(value, (*path, name))


def at_revision(name: str, revision: str) -> str:
    """Returns `NAME@REVISION`. If `name` came from an environment variable, the result remembers that too."""
    named = f"{name}@{revision}"
    return Reference(named, f"{name.reference}@{revision}") if isinstance(name, Reference) else named


def at_commit(name: str, kind: str) -> str:
    """Pins a hub model or data set (`kind`) to its current commit. Other names are returned unchanged."""
    commit = commit_of(name, kind)
    return at_revision(name, commit) if commit else name


def keep_references(config: Any, raw: Mapping[str, Any]) -> None:
    """Marks the config strings that came from environment variables, so that saving the config does not reveal them.

    Each becomes a `Reference`: a string that also remembers the `${...}` expression that the user wrote.

    Args:
        config: the resolved config, which is changed in place.
        raw: the same config as plain containers, with interpolations unresolved.
    """
    values = [os.environ[name] for name in _VARIABLE.findall(str(raw)) if os.environ.get(name)]
    written = dict(leaves(raw))
    for path, owner, resolved in texts(config):
        text = str(written.get(path))
        # `${data.train}` stands for whatever that key has.
        if "${" in text and ("oc.env" in text or any(value in resolved for value in values)):
            owner[path[-1]] = Reference(resolved, text)
    references: dict[str, str] = {text: text for _, _, text in texts(config) if isinstance(text, Reference)}
    for path, owner, resolved in texts(config):
        if path not in written and resolved in references:  # In a list or section that `${another.key}` has copied.
            owner[path[-1]] = references[resolved]


def in_row(path: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns the path of the config key that a per-method override sets, or `()` if `path` is not in such an override.

    That is the part of `path` after `run.overrides.NAME` or `compare.overrides.NAME`.
    """
    return path[3:] if path[1:2] == ("overrides",) else ()


def check_not_varied(raw: Mapping[str, Any], grid: Iterable[str], rows: Mapping[str, list[str]]) -> None:
    """Checks that no `${another.key}` refers to a key that `compare.grid` or a method's overrides change.

    References are resolved once, before those changes apply.

    Args:
        raw: the unresolved config as plain containers.
        grid: the keys of `compare.grid`.
        rows: the names of the trained rows, under `run` and `compare`.

    Raises:
        ConfigError: for such a reference.
    """
    changes: dict[tuple[Any, ...], set[str]] = {("compare", "grid"): set(grid)}
    for path, _ in leaves(raw):
        if in_row(path) and path[2] in rows[path[0]]:
            changes.setdefault(path[:3], set()).add(".".join(map(str, in_row(path))))
    for path, value in leaves(raw):
        own = ".".join(map(str, in_row(path) or path))
        if own.startswith(("run.", "compare.", "eval.")):  # These hold for all rows.
            continue
        for dots, name in re.findall(r"\$\{\s*(\.*)([\w.]+)\s*\}", str(value)):
            key = ".".join(map(str, (*path[: -len(dots)], name)))
            for source, changed in changes.items():
                applies = source in (path[:3], ("compare", "grid")) if in_row(path) else own not in changed
                if applies and key in changed - {own}:
                    raise ConfigError(
                        f"{'.'.join(map(str, path))}={value}: would not follow the value that "
                        f"{'.'.join(map(str, source))} gives to {key}; write both values into each row's overrides"
                    )


def check_no_credentials(values: Mapping[str, Any]) -> None:
    """Refuses a URI that holds credentials, and a key named `api_key`, which would reach files and logs.

    Raises:
        ConfigError: with the config's key, and without the value.
    """
    for path, value in leaves(values):
        # Before any error shows the value; without a space, YAML takes `api_key:VALUE` for a name or a text.
        written = (*path, value) if re.match(r"[\w-]+[:=](?!//)", str(value)) else path
        if found := re.match(r"(?i)[^:=]*?api[_-]?key(?=$|[.:=])", ".".join(map(str, written))):
            raise ConfigError(f"{found[0]}: a config holds no API key; export it, and name the variable in api_key_env")
        if isinstance(value, str) and "://" in value and (secret := _secret_in(value)):
            raise ConfigError(
                f"{'.'.join(map(str, path))}={value.partition('://')[0]}://...: holds credentials ({secret}), which "
                "would be written into the run folder; leave them out of the URI and give them in the environment "
                "(such as AWS_ACCESS_KEY_ID)"
            )


def check_variable_names(values: Mapping[str, Any]) -> None:
    """Raises `ConfigError`, without the value, if an `api_key_env` holds something other than a variable's name."""
    for path, value in leaves(values):
        if path[-1] == "api_key_env" and isinstance(value, str) and not _is_variable(value):
            raise ConfigError(
                f"{'.'.join(map(str, path))}: takes the name of an environment variable, such as STRONG_API_KEY, and "
                "this value is not one; if it is the API key itself, export it under such a name"
            )


def _is_variable(name: str) -> bool:
    """Whether a text is the name of an environment variable, or looks like one."""
    # Looking up what the locale cannot encode would raise.
    return (name.isascii() and name in os.environ) or (name.isidentifier() and name.isupper())


def _secret_in(uri: str) -> str | None:
    """Names the part of a URI that holds credentials, or returns None if there is none."""
    if re.match(r"\w+://[^/@:\[]+:(?!\d+/)[^@]*@", uri):  # A password's / or # would end the host.
        return "a user or key before @"
    try:
        parts = urlsplit(uri)
    except ValueError:
        return None
    # Azure writes CONTAINER@ACCOUNT, HDFS USER@HOST.
    user, at, _ = parts.netloc.rpartition("@")
    if at and (":" in user or parts.scheme in ("s3", "gs", "gcs", "http", "https")):
        return "a user or key before @"
    for name, value in parse_qsl(parts.query, keep_blank_values=True):
        if _SECRET_FIELD.search(name) or _secret_in(value):
            return name
    return None
