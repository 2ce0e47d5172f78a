"""Gives the classes of `raft_ray.config` the renamed keys as attributes and keywords, and the renamed enum values."""

from __future__ import annotations

from copy import copy
from functools import reduce, wraps
from operator import attrgetter
from typing import Any

from raft_ray.compat.old_keys import NOW_NULL, RENAMED_KEYS, RENAMED_VALUES, current_spelling
from raft_ray.compat.old_names import deprecate


def add_old_spellings(defaults: Any) -> None:
    """Patches the config's dataclasses and enums so that renamed fields and members still work by their old names.

    `defaults` is a `Config` instance, through which the classes are found.
    """
    for section in {key.partition(".")[0] for key in RENAMED_KEYS}:
        keys = {key.partition(".")[2]: key for key in RENAMED_KEYS if key.startswith(f"{section}.")}
        _add_fields(type(getattr(defaults, section)), keys)
    for key, values in RENAMED_VALUES.items():
        _add_members(type(attrgetter(key)(defaults)), values)


def _add_fields(section: Any, keys: dict[str, str]) -> None:
    for name, key in keys.items():
        setattr(section, name, _old_field(key))
    initialise = section.__init__

    @wraps(initialise)
    def with_old_keywords(self: Any, *arguments: Any, **keywords: Any) -> None:
        old = {keys[name]: keywords.pop(name) for name in keys.keys() & keywords.keys()}
        initialise(self, *arguments, **keywords)
        for key, value in old.items():
            deprecate(key, RENAMED_KEYS[key])
            _assign(self, key, value)

    section.__init__ = with_old_keywords


def _old_field(key: str) -> property:
    def read(section: Any) -> Any:
        deprecate(key, RENAMED_KEYS[key])
        value = reduce(getattr, RENAMED_KEYS[key].split(".")[1:], section)
        return NOW_NULL.get(key) if value is None else value

    def write(section: Any, value: Any) -> None:
        deprecate(key, RENAMED_KEYS[key])
        _assign(section, key, value)

    return property(read, write)


def _assign(section: Any, key: str, value: Any) -> None:
    new, value = current_spelling(key, value)
    _, *inner, name = new.split(".")
    for part in inner:
        # `dataclasses.replace` shares an inner section with the object that it copies.
        setattr(section, part, copy(getattr(section, part)))
        section = getattr(section, part)
    setattr(section, name, value)


class _OldMember:
    def __init__(self, old: str, new: str) -> None:
        self._old, self._new = old, new

    def __get__(self, instance: Any, enum: Any) -> Any:
        deprecate(f"{enum.__name__}.{self._old}", f"{enum.__name__}.{self._new}")
        return enum(self._new)


def _add_members(enum: Any, values: dict[str, str]) -> None:
    for old, new in values.items():
        setattr(enum, old, _OldMember(old, new))
    enum._missing_ = staticmethod(lambda value: getattr(enum, value) if str(value) in values else None)
