"""Every key, value, command, flag, preset and public signature of a release is still there."""

import json
from operator import attrgetter
from pkgutil import resolve_name

import pytest
from released import FIRST, FOLDER, RELEASES
from released.record import commands, parameters

from raft_ray import config
from raft_ray.checks import check_values
from raft_ray.config import settings

pytestmark = [pytest.mark.parametrize("release", RELEASES), pytest.mark.filterwarnings("ignore::DeprecationWarning")]


def surface(release):
    return json.loads((FOLDER / release / "surface.json").read_text())


def test_keys_and_enum_values_are_there(release):
    keys = surface(release)["keys"]
    assert len(attrgetter(*keys)(config.Config())) == len(keys) > 100
    for name, values in surface(release)["enums"].items():
        assert len({getattr(config, name)(value) for value in values}) == len(values)


def test_commands_and_flags_are_there(release):
    today = commands()
    for command, flags in surface(release)["commands"].items():
        assert set(flags) <= set(today[command])


def test_presets_are_there_and_their_old_copies_pass_the_checks(release):
    for preset in surface(release)["presets"]:
        assert preset in settings.presets()
        check_values(settings.load(str(FOLDER / release / "configs" / f"{preset}.yaml"), ["data.train=train.jsonl"]))


def takes_every_call(old, function):
    """Returns whether `function` takes every call that the parameters `old` took."""
    renamed = getattr(function, "old_keywords", {})
    before = [renamed.get(word.rstrip("="), word.rstrip("=")) + "=" * word.endswith("=") for word in old.split()]
    now = parameters(function).split()
    old_order, order = (" ".join(words).partition("*")[0].replace("=", "").split() for words in (before, now))
    is_taken = all(word in now or f"{word}=" in now or word == "*" or "**" in now for word in before)
    needs_no_more = all(word.endswith(("=", "*")) or word in before for word in now)
    return is_taken and needs_no_more and order[: len(old_order)] == old_order


def test_public_names_take_the_calls_that_they_took(release):
    broken = []
    for name, old in surface(release)["signatures"].items():
        value = resolve_name(name)
        if (release, name) == (FIRST, "raft_ray.refine:key_facts"):  # A module that can be called.
            value = value.key_facts
        if release == FIRST and name.startswith("raft_ray.config:") and old:
            # The two releases order these fields differently, so only their keywords can be served.
            defaults = value()
            assert value(**{field: getattr(defaults, field) for field in old.replace("=", "").split()}) == defaults
        elif old and not takes_every_call(old, value):
            broken.append(f"{name}({old}) is now ({parameters(value)})")
    assert not broken
