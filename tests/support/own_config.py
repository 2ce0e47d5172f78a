"""A user's config, loaded and looked at as before a run."""

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import reduce
from pathlib import Path
from typing import Any, cast

import pytest

from raft_ray.checks import check
from raft_ray.config import Config, settings
from raft_ray.config.conflicts import conflicts
from raft_ray.config.keys import choices, keys, without_null
from raft_ray.config.settings import flatten
from raft_ray.config.usage import unread
from raft_ray.errors import ConfigError

OWN_DATA = ["data.train=train.jsonl", "data.test=test.jsonl"]


def fine(*overrides: str) -> Config:
    config = settings.load("raft", [*OWN_DATA, *overrides])
    check(config)
    return config


def refused(*overrides: str) -> str:
    with pytest.raises(ConfigError) as caught:
        check(settings.load("raft", [*OWN_DATA, *overrides]))
    message = str(caught.value)
    assert "\n" not in message
    return message


def on_rows(folder: Path, rows: Iterable[Mapping[str, object]], *overrides: str) -> Config:
    """A config of the tiny model, which trains on the gold answers of `rows`, written into `folder`."""
    (folder / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    gold = ["data.test=null", "refine.enabled=false", "distill.target=gold", "run.baselines=[]"]
    return settings.load("smoke", [f"data.train={folder}/train.jsonl", *gold, *overrides])


def other_values(config: Config, key: str) -> Iterator[Config]:
    """`config` with each of some other values of `key` that its type takes; they may contradict other keys."""
    now = flatten(config)[key]
    for value in (*choices(without_null(keys()[key])), 0, 0.5, 3, 7, "none", ["self"], True, False):
        with suppress(ConfigError):
            nested = reduce(lambda inner, name: {name: inner}, reversed(key.split(".")), value)
            made = settings.make(config, [("", cast(dict[str, Any], nested))])
            if flatten(made)[key] != now:
                yield made


def with_unused_changed(config: Config) -> Config:
    """`config` with another value of each key that it has no use for, where that is not refused. A teacher's folder is
    looked at in any case."""
    for key in sorted(unread(config).keys() - {"teacher.path"}):
        config = next((made for made in other_values(config, key) if not any(conflicts(made))), config)
    return config
