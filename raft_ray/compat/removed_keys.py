"""The config keys of features that no longer exist, which stored configs still have."""

from collections.abc import Iterable
from typing import Any

from raft_ray.compat.old_keys import config_trees

_IN_REWORDINGS = "reverse questions are among the messages of distill.rewordings"
REMOVED_KEYS = {
    "data.reader": "a run stores its rows, and new runs read by today's rules",
    "distill.drift_budget": "distill.rehearsal.max_drift lowers the learning rate above a drift",
    "distill.openings": "stage 1 writes whole sentences, and distill.target=gold trains bare answers",
    "distill.practice": _IN_REWORDINGS,
    "distill.reversals": _IN_REWORDINGS,
    "eval.mmlu": "eval.tasks=[mmlu] has lm-eval take it",
    "eval.mmlu_rows": "eval.task_rows limits the questions of each subject",
    "eval.mmlu_shots": "eval.task_shots is the number of examples",
}
"""For each removed key or section, what takes its place."""
_DEFAULT_BUDGET = 0.05
_ALONE = {"drift_budget"}
"""An override with this key alone has the balance of its run."""


def without_removed_keys(stored: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Returns a copy of a stored config without the removed keys, also where they override a baseline's."""
    return {
        name: without_removed_keys(value, f"{prefix}{name}.") if isinstance(value, dict) else value
        for name, value in stored.items()
        if not f"{prefix}{name}".endswith(tuple(REMOVED_KEYS))
    }


def with_nearest_settings(stored: dict[str, Any]) -> dict[str, Any]:
    """Replaces each drift budget of a stored config, in place, by a limit on the rehearsal's drift. Returns the config.

    Example:
        >>> with_nearest_settings({"distill": {"balance": "budget", "drift_budget": 0.02}})["distill"]["rehearsal"]
        {'max_drift': 0.02}
    """
    own = stored.get("distill") or {}
    has_budget, budget = own.get("balance") == "budget", own.get("drift_budget", _DEFAULT_BUDGET)
    for tree in config_trees(stored):
        distill = tree.get("distill") or {}
        if distill.get("balance") == "budget" or (
            has_budget and distill.keys() & {"balance", "drift_budget"} == _ALONE
        ):
            limit = {"max_drift": distill.get("drift_budget", budget)}
            distill |= {"balance": "ema", "rehearsal": (distill.get("rehearsal") or {}) | limit}
    if "distill.drift_budget" in (grid := (stored.get("compare") or {}).get("grid") or {}):
        grid["distill.rehearsal.max_drift"] = grid.pop("distill.drift_budget")
    if "budget" in grid.get("distill.balance", ()):
        grid["distill.balance"] = list(dict.fromkeys(each.replace("budget", "ema") for each in grid["distill.balance"]))
    return stored


def describe_nearest_settings(stored: dict[str, Any]) -> str | None:
    """Says what takes the place of the removed setting that a training's stored config uses, if it uses one."""
    distill = stored.get("distill") or {}
    if distill.get("balance") != "budget":
        return None
    limit = f"distill.rehearsal.max_drift={distill.get('drift_budget', _DEFAULT_BUDGET)}"
    return f"distill.balance=budget was removed, so the training goes on with distill.balance=ema {limit}"


def superseded_keys(recorded: Iterable[str]) -> tuple[str, ...]:
    """Returns the keys that `with_nearest_settings` has changed for a checkpoint or model with the `recorded` keys."""
    changed = ("distill.balance", "distill.rehearsal.max_drift")
    return changed if "distill.drift_budget" in recorded else ()
