"""Imports point one way: between the rooms, between the two packages, and from module to module.

All imports count, those inside functions too, but for those that only a type checker reads.
"""

from __future__ import annotations

import ast
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

BELOW: dict[str, str] = {
    # Of raft_ray: what each room may import, beside itself.
    "cli": "serving review documents synthesis api auto compare checks report evaluate refine generation planning "
    "distill runs models data config base",
    "serving": "api planning models data config base",
    "api": "documents synthesis auto checks report evaluate refine runs models data matching config base",
    "auto": "synthesis generation planning distill models data matching config base",
    "compare": "checks report evaluate runs models data config base",
    "checks": "review synthesis evaluate refine generation runs planning distill models data matching config base",
    "review": "synthesis refine distill models data matching config base",
    "report": "documents synthesis evaluate refine generation distill runs models data matching config base",
    "evaluate": "synthesis refine generation models data matching config base",
    "synthesis": "generation distill models data matching config base",
    "documents": "synthesis generation models data matching config base",
    "refine": "generation models data matching config base",
    "generation": "models data config base",
    "runs": "evaluate refine generation distill models config base",
    "planning": "distill models data config base",
    "distill": "models data matching config base",
    "models": "data matching config base",
    "data": "matching config base",
    "matching": "base",
    "config": "base",
    "base": "",
    # Every room may import it.
    "compat": "base",
}
CLUSTER: dict[str, str] = {
    # Of actors; each may import all of raft_ray but the command line.
    "self_test": "run distill runtime",
    "compare": "run run_context question_stage settle stage2 distill evaluate runtime",
    "run": "run_context question_stage settle stage2 refine synthesis generation distill evaluate runtime",
    "run_context": "distill engine runtime",
    "question_stage": "settle synthesis runtime",
    "settle": "migration runtime",
    "migration": "distill",
    "stage2": "training_rows synthesis distill evaluate runtime",
    "training_rows": "distill runtime",
    "evaluate": "synthesis generation engine runtime",
    "synthesis": "generation runtime",
    "refine": "generation engine runtime",
    "generation": "engine runtime",
    "distill": "engine runtime",
    "engine": "runtime",
    "runtime": "",
}
DATA = ("tally", "domains", "chats", "tables", "files")
"""The rooms within `data`, from the bottom up. Its other modules lie above them."""
COMMANDS = "cli"
"""This room and `api` may import actors, inside their functions."""


def modules() -> dict[str, Path]:
    paths = [path for package in ("raft_ray", "actors") for path in (ROOT / package).rglob("*.py")]
    names = {".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path for path in paths}
    assert len(names) > 150
    return names


MODULES = modules()


def imported(tree: ast.AST) -> Iterator[tuple[str, bool]]:
    """Each module of the two packages that a tree imports, and whether it does so inside a function."""
    walk: list[tuple[ast.AST, bool]] = [(tree, False)]
    while walk:
        node, inside = walk.pop()
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            continue
        if isinstance(node, ast.ImportFrom):
            assert node.level == 0, ast.unparse(node)
            for alias in node.names:
                name = f"{node.module}.{alias.name}"
                yield (name if name in MODULES else str(node.module)), inside
        elif isinstance(node, ast.Import):
            yield from ((alias.name, inside) for alias in node.names)
        inside = inside or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        walk += [(child, inside) for child in ast.iter_child_nodes(node)]


IMPORTS = {
    name: {
        (other, inside)
        for other, inside in imported(ast.parse(path.read_text()))
        if other.split(".")[0] in ("raft_ray", "actors") and other != name
    }
    for name, path in MODULES.items()
}


def room(name: str) -> str:
    """`distill` of `raft_ray.distill.losses`; `errors`, `storage`, `system` and `maths` together are the `base`."""
    package, _, rest = name.partition(".")
    first = rest.partition(".")[0]
    rooms = BELOW if package == "raft_ray" else CLUSTER
    return first if first in rooms else COMMANDS if first == "__main__" else "base"


def test_what_is_imported_is_there() -> None:
    """A type checker that passes over libraries without types passes over these, too."""
    assert not [(name, other) for name, others in IMPORTS.items() for other, _ in others if other not in MODULES]


def test_every_room_imports_only_rooms_below_it() -> None:
    wrong = []
    for name, others in IMPORTS.items():
        for other, _ in others:
            if name.split(".")[0] == other.split(".")[0]:
                rooms = BELOW if name.startswith("raft_ray") else CLUSTER
                if room(other) not in (room(name), "compat", *rooms[room(name)].split()):
                    wrong.append(f"{name} imports {other}")
    assert not wrong


def test_no_room_is_both_above_and_below_another() -> None:
    graph = {name: {*below.split(), "compat"} - {name} for name, below in BELOW.items() if name != "base"}
    assert list(TopologicalSorter(graph).static_order())[:2] == ["base", "compat"]
    assert next(TopologicalSorter({name: below.split() for name, below in CLUSTER.items()}).static_order()) == "runtime"


def test_the_rooms_of_data_import_downwards() -> None:
    def level(name: str) -> int:
        return next((place for place, part in enumerate(DATA) if name.split(".")[2:3] == [part]), len(DATA))

    pairs = [(name, other) for name, others in IMPORTS.items() for other, _ in others]
    assert not [pair for pair in pairs if {*map(room, pair)} == {"data"} and level(pair[1]) > level(pair[0])]


TRAINER = [f"actors.distill.{name}" for name in ("learner", "pipeline", "rollout", "teacher_actor")]
BEYOND_THE_WALL = (
    *(f"raft_ray.{name}." for name in ("evaluate", "synthesis", "auto", "documents", "matching", "data.files")),
    *("actors.evaluate.", "actors.synthesis."),
)


def test_the_trainer_reaches_no_measurement_recipe_or_file_reader() -> None:
    paths, waiting = {name: name for name in TRAINER}, list(TRAINER)
    while waiting:
        name = waiting.pop(0)
        others = {other for other, _ in IMPORTS[name]}
        assert "raft_ray.data" not in others, f"{paths[name]} imports a name of raft_ray.data, which loads the readers"
        for other in sorted((others | {name.rpartition(".")[0]}) - {"", *paths}):
            paths[other] = f"{paths[name]} > {other}"
            waiting.append(other)

    assert {"raft_ray.distill.losses", "actors.engine.vllm_engine"} <= paths.keys()
    assert not [path for name, path in paths.items() if f"{name}.".startswith(BEYOND_THE_WALL)]


def test_the_trainers_actors_take_a_plan_and_no_config() -> None:
    for name in [*TRAINER, *(f"actors.distill.{name}" for name in ("flow", "step_runner", "learner_task"))]:
        assert "Config" not in {
            node.id for node in ast.walk(ast.parse(MODULES[name].read_text())) if type(node) is ast.Name
        }


def test_only_the_entry_points_import_the_migrations() -> None:
    def importers(target: str) -> set[str]:
        return {room(name) for name, others in IMPORTS.items() if any(room(other) == target for other, _ in others)}

    assert importers("migration") == {"api", "settle", "migration"}


def test_the_method_knows_nothing_of_the_cluster_but_for_the_commands_inside_their_functions() -> None:
    for name, others in IMPORTS.items():
        for other, inside in others:
            if name.startswith("raft_ray") and other.startswith("actors"):
                assert room(name) in (COMMANDS, "api"), f"{name} imports {other}"
                assert inside, f"{name} imports {other} when it is itself imported"
            if name.startswith("actors") and other.startswith("raft_ray"):
                assert room(other) != COMMANDS, f"{name} imports {other}"


def test_no_modules_import_each_other_in_a_circle() -> None:
    graph = {name: {other for other, _ in others} for name, others in IMPORTS.items()}
    for name, others in graph.items():
        # A package's own names come from its modules, which may use one another.
        graph[name] = {other for other in others if not name.startswith(f"{other}.")}
    list(TopologicalSorter(graph).static_order())


def test_no_two_modules_have_one_name() -> None:
    """But for a command's, which is called as what it drives."""
    names = Counter(path.stem for name, path in MODULES.items() if room(name) != COMMANDS)
    assert [name for name, count in names.items() if count > 1] == ["__init__"]


def test_every_public_class_and_function_says_what_it_is_for() -> None:
    kinds = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef
    public = (node for path in MODULES.values() for node in ast.parse(path.read_text()).body if isinstance(node, kinds))
    assert not [node.name for node in public if not node.name.startswith("_") and not ast.get_docstring(node)]


def test_the_name_of_a_type_or_public_function_has_one_meaning() -> None:
    defined: dict[str, list[str]] = {}
    for module, path in MODULES.items():
        for node in ast.parse(path.read_text()).body:
            name = ast.unparse(node.targets[0]) if isinstance(node, ast.Assign) else getattr(node, "name", "")
            name = name.id if isinstance(name, ast.Name) else name  # A `type` statement names its alias by a node.
            public = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and not name.startswith("_")
            if public or (name[:1].isupper() and not name.isupper()):
                defined.setdefault(name, []).append(module)
    assert {"EmaBalancer", "topk_kl"} <= defined.keys()
    twice = {name: len(modules) for name, modules in defined.items() if len(modules) > 1}
    # A command, its function and what they drive; the configs of a run and of a model;
    # the same part of two reports; a guard, whose name is the reason that it gives;
    # two released names, for asking a trained model and a running pipeline.
    same = ["ask", "evaluate", "load_config", "title", "sections", "facts", "key_facts"]
    assert twice == dict.fromkeys(same, 2) | dict.fromkeys(["run", "prepare", "refine", "train", "compare"], 3)


@pytest.mark.parametrize(
    "heavy",
    [
        {
            "raft_ray.cli, actors.settle, actors.question_stage": "torch ray vllm deepspeed transformers",
            "raft_ray.distill.losses": "ray vllm deepspeed",
        },
        # The pipeline actor's process imports the classes of the actors that it makes.
        {
            "actors.distill.pipeline, actors.distill.rollout, actors.distill.teacher_actor": "torch",
            "actors.run": "transformers",
        },
    ],
)
def test_the_command_line_the_method_and_who_holds_no_model_load_no_heavy_package(heavy: dict[str, str]) -> None:
    """One module after the other, in one process."""
    lines = [f"import {name}; assert not sys.modules.keys() & {set(them.split())}" for name, them in heavy.items()]
    subprocess.run([sys.executable, "-c", "\n".join(["import sys", *lines])], cwd=ROOT, check=True)
