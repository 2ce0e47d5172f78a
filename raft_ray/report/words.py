"""Formats numbers for the report, and gives methods their labels, colours and order."""

import math
import re
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import cycle
from typing import Any, TypeGuard

from raft_ray.config import Method
from raft_ray.config.streams import training_label
from raft_ray.evaluate.measures import Measure, Notation, wilson_interval
from raft_ray.system.hub import COMMIT

ABSENT = "–"
FEW_CASES = 10
"""A share of fewer cases is shown as a count."""

Number = float | int | None


def usable(value: Number) -> TypeGuard[float]:
    """A number that can be drawn or compared: neither missing nor NaN nor infinite."""
    return value is not None and math.isfinite(value)


def format_percent(value: Number, digits: int | None = None) -> str:
    """Formats a share as a percentage. By default it has one decimal below 10%, and no decimals otherwise."""
    if not usable(value):
        return _odd(value)
    if digits is None:
        digits = 0 if abs(value) >= 0.0995 or value == 0 else 1
    return f"{100 * value:.{digits}f}%"


whole_percent = partial(format_percent, digits=0)
exact_percent = partial(format_percent, digits=1)


def format_number(value: Number, digits: int = 3) -> str:
    """Formats a number to `digits` significant digits, with an exponent only if tiny: `0.0613`, `1,240`, `2e-05`."""
    if not usable(value):
        return _odd(value)
    if value == 0:
        return "0"
    if abs(value) < 1e-4:
        return f"{value:.{digits - 1}g}"
    decimals = max(0, digits - 1 - math.floor(math.log10(abs(value))))
    text = f"{value:,.{decimals}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def format_measure(measure: Measure, value: Number, *, brief: bool = False) -> str:
    """Formats a value in its measure's notation. `brief` uses fewer digits, for sentences and figures."""
    if measure.notation is Notation.PERCENT:
        return format_percent(value, None if brief else 1)
    return format_number(value, 2 if brief else 3)


def format_share(value: Number, cases: Number, digits: int | None = None) -> str:
    """Formats a share of `cases` as a percentage, or as a count if there are few.

    Example:
        >>> format_share(0.5, 2), format_share(0.5, 20)
        ('1 of 2', '50%')
    """
    if usable(value) and cases and cases < FEW_CASES:
        return f"{round(value * cases, 1):g} of {cases:g}"
    return format_percent(value, digits)


def is_counted(measure: Measure, block: Mapping[str, Any] | None) -> bool:
    """Returns whether a model's value of `measure` is a share of so few cases that it is shown as a count."""
    return measure.interval is wilson_interval and 0 < measure.part(block).get("n", 0) < FEW_CASES


def format_result(measure: Measure, block: Mapping[str, Any] | None, *, brief: bool = False) -> str:
    """Formats a model's value of `measure`, given its scores in `eval.json`. A share of few cases becomes a count."""
    if is_counted(measure, block):
        return format_share(measure.value(block), measure.part(block)["n"])
    return format_measure(measure, measure.value(block), brief=brief)


def format_duration(seconds: Number) -> str:
    """Formats seconds as `0.24 s`, `38 s`, `4 min 05 s` or `2 h 10 min`."""
    if not usable(seconds):
        return _odd(seconds)
    if seconds < 10:
        return f"{format_number(seconds, 2)} s"
    if seconds < 59.5:
        return f"{seconds:.0f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest:02d} s"
    return f"{minutes // 60} h {minutes % 60:02d} min"


def format_p(p: float) -> str:
    """Formats a p value as `p < 0.001` or `p = 0.62`."""
    return "p < 0.001" if p < 0.001 else f"p = {p:.2g}"


METHODS = {
    "base": "Base",
    "sft": Method.sft.spec.label,
    "fapm": "FAPM",
    "wise": "WiSE-FT",
    **{method.value: method.spec.label for method in Method},
}
"""The labels of the built-in methods, from the simplest to the most complex."""


class _Labelled(str):
    """The key `raft` of a training that is not the paper's RAFT. It equals that key, and has a label of its own."""

    label: str


def shown_name(name: str, config: Any) -> str:
    """Returns the key of a model, which `method_label` shows by what its stored `config` has trained."""
    distill = (config or {}).get("distill") or {}
    method = str(distill.get("method"))
    if method not in Method or Method(method).key != Method.raft or name not in (method, Method.raft):
        return name
    shown = _Labelled(Method.raft.value)
    shown.label = training_label(distill)
    return shown


def method_label(name: str) -> str:
    """Returns a built-in method's label, or any other name unchanged."""
    return name.label if isinstance(name, _Labelled) else METHODS.get(name, name)


def labelled(name: str) -> tuple[str, str]:
    """Returns a method's label and CSS class, which are the first two fields of a table row, bar or curve.

    A model such as `sft/seed1` takes its method's class. Custom names get a placeholder that `coloured` replaces.
    """
    method = name.partition("/")[0]
    has_colour = method in METHODS and method in ("base", *COLOURS)
    return method_label(name), f"m-{method}" if has_colour else f"m-own{ascii(method).encode().hex()}"


COLOURS = ("other1", "other2", "other3", "wise", "opd", "sdft", "fapm", "raft", "sft")
"""The colours that `report.css` defines for methods."""


def coloured(page: str) -> str:
    """Assigns each custom method in the page an unused colour. Colours repeat only when none is left."""
    classes = re.compile(r'(class="[^"]*\bm-)(\w+)')
    used = dict.fromkeys(name for _, name in classes.findall(page))
    free = [colour for colour in COLOURS if colour not in used]
    given = dict(zip((name for name in used if name.startswith("own")), cycle(free or COLOURS)))
    return classes.sub(lambda found: f"{found[1]}{given.get(found[2], found[2])}", page)


def in_order(methods: Iterable[str]) -> list[str]:
    """Sorts method names for display: built-in methods as in `METHODS`, and others alphabetically before `raft`."""
    places = {name: place for place, name in enumerate(METHODS)}
    return sorted(methods, key=lambda name: (places.get(name, places["raft"] - 0.5), name))


def last_part(value: Any) -> str:
    """Shortens a path, or each path in a list, to its last component.

    Names such as `domain:chemistry` or `owner/model` lose only their commit.
    """
    if isinstance(value, list):
        return ", ".join(map(last_part, value))
    text = COMMIT.sub("", str(value))
    return text.rstrip("/").rsplit("/", 1)[-1] if text.startswith((".", "/", "~")) or text.count("/") > 1 else text


def _odd(value: Number) -> str:
    return ABSENT if value is None else str(value)
