"""Has lm-eval build and score the tasks of `eval.tasks`. The model that answers them is the caller's.

A task whose first metric is a mean of values from 0 to 1, such as an accuracy, keeps the value of each question. That
gives its retention an interval. Other tasks, such as a perplexity, have their value alone.
"""

import logging
import random
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib.util import find_spec
from numbers import Real
from typing import Any

import numpy as np
import yaml

from raft_ray.config import EvalConfig
from raft_ray.config.keys import nearest
from raft_ray.errors import ConfigError, RaftError, first_line
from raft_ray.evaluate.task_names import is_task_file
from raft_ray.maths.stats import estimate, on_base
from raft_ray.storage.files import home

_INSTALL = "pip install 'raft-ray[tasks]'"


def load_tasks(config: EvalConfig) -> Any:
    """Returns lm-eval's task manager once the questions of `eval.tasks` have been read, or None without tasks.

    Raises:
        ConfigError: if lm-eval is missing, or a task is unknown, broken, or would run the model's code.
    """
    if not config.tasks:
        return None
    if find_spec("lm_eval") is None:
        raise ConfigError(f"eval.tasks: lm-eval is not installed; {_INSTALL}")
    from lm_eval.tasks import TaskManager

    files = [name for name in config.tasks if is_task_file(name)]
    if missing := [name for name in files if not home(name).is_file()]:
        raise ConfigError(f"eval.tasks: {missing[0]}: no such file; name a task of lm-eval, or its YAML file")
    # A group's members may be lm-eval's own tasks, whose indexing takes seconds, or the files beside it.
    folders = [str(home(name).absolute().parent) for name in files if _group_in(name)]
    manager = TaskManager(include_path=folders, include_defaults=bool(folders) or len(files) < len(config.tasks))
    for name in config.tasks:
        if not (is_task_file(name) or name in manager.all_tasks):
            raise ConfigError(f"eval.tasks: lm-eval has no task {name}{nearest(name, manager.all_tasks)}")
        with _calling_lm_eval(name):
            tasks = manager.load([_spec(name)])["tasks"]
        if any(getattr(task, "UNSAFE_CODE", False) for task in tasks.values()):
            raise ConfigError(
                f"eval.tasks: {name} runs the code that a model writes; take it with lm-eval in a sandbox"
            )
    return manager


def take_task(model: Any, name: str, manager: Any, config: EvalConfig) -> Iterator[tuple[str, dict[str, Any]]]:
    """Has lm-eval's `model` take one entry of `eval.tasks`, and yields the name and the part of each of its results.

    A group is one result, and a tag has one for each of its tasks. Raises `RaftError`.
    """
    from lm_eval import simple_evaluate

    with _calling_lm_eval(name):
        found: Any = simple_evaluate(
            model,
            tasks=[_spec(name)],
            task_manager=manager,
            num_fewshot=config.task_shots,
            limit=config.task_rows,
            apply_chat_template=config.task_chat,
            bootstrap_iters=0,
            torch_random_seed=None,
        )
    children = {group: members for group, members in found["group_subtasks"].items() if members}

    def results_of(own: str) -> Iterator[tuple[str, dict[str, Any]]]:
        if metrics := _metrics(found["results"].get(own, {})):
            samples = [each for leaf in _leaves(own, children) for each in found["samples"][leaf]]
            yield own.replace(".", "_"), _part(metrics, samples)
        else:  # The group does not aggregate its members.
            for member in children.get(own, ()):
                yield from results_of(member)

    for own in found["results"]:
        if not any(own in members for members in children.values()):
            yield from results_of(own)


def add_retention(methods: Mapping[str, Mapping[str, Any]]) -> None:
    """Adds to each model's `tasks`, in place, the share of the base's score that it retains, with a paired test."""
    of_base = methods.get("base", {}).get("tasks") or {}
    for name, block in methods.items():
        for task, part in (block.get("tasks") or {}).items():
            if name != "base" and task in of_base:
                part.update(on_base([part["scores"]], [of_base[task]["scores"]]))


def _spec(name: str) -> str:
    """Returns what lm-eval loads an entry by. It finds a task by its file, and a group only by its name."""
    return (_group_in(name) or str(home(name).absolute())) if is_task_file(name) else name


def _group_in(file: str) -> str | None:
    with _calling_lm_eval(file):
        content = yaml.load(home(file).read_bytes(), yaml.BaseLoader)  # It passes over lm-eval's `!function`.
        return content.get("group") if isinstance(content.get("task"), list) else None


def _leaves(name: str, children: Mapping[str, list[str]]) -> list[str]:
    return [leaf for member in children[name] for leaf in _leaves(member, children)] if name in children else [name]


def _metrics(result: Mapping[str, Any]) -> dict[str, float]:
    """Returns a task's values under lm-eval's keys, such as `exact_match,strict-match`."""
    named = ((key, value) for key, value in result.items() if "," in key and "_stderr," not in key)
    return {key: float(value) for key, value in named if isinstance(value, Real)}


def _part(metrics: dict[str, float], samples: list[dict[str, Any]]) -> dict[str, Any]:
    key, value = next(iter(metrics.items()))
    metric, _, answer_filter = key.partition(",")
    values: list[Any] = [sample.get(metric) for sample in samples if sample["filter"] == answer_filter]
    part = {"metric": key.removesuffix(",none"), "n": len(values), "metrics": metrics}
    if not (values and all(isinstance(each, int | float | np.number | np.bool_) and 0 <= each <= 1 for each in values)):
        return part | {"value": value}
    scores = [float(each) for each in values]
    interval = estimate([scores])
    return part | {"score": value, "low": interval.low, "high": interval.high, "scores": scores}


@contextmanager
def _calling_lm_eval(name: str) -> Iterator[None]:
    """Words lm-eval's errors as one line, keeps its log quiet, and undoes its seeding of the process."""
    states = random.getstate(), np.random.get_state()
    logging.getLogger("lm_eval").setLevel(logging.ERROR)
    try:
        yield
    except RaftError:
        raise
    except ImportError as error:
        raise ConfigError(
            f"eval.tasks: {name} needs a package ({first_line(error)}); install it, or {_INSTALL}"
        ) from error
    except Exception as error:  # A task may bring code of its own, and its data comes from anywhere.
        why = f"{type(error).__name__}: {first_line(error)}"
        raise ConfigError(f"eval.tasks: lm-eval fails on {name} ({why}); check the task and its data") from error
    finally:
        random.setstate(states[0])
        np.random.set_state(states[1])
