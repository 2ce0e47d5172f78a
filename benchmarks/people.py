"""Runs the default command on four tables, and asks each model people's own questions.

    python benchmarks/people.py FOLDER [KEY=VALUE ...] [--only PATTERN] [--out FILE] [--runs FOLDER]

A run sees only its table. Each finished one is added to `people.json`, and the same command continues after an
interruption.
"""

import argparse
import json
import shutil
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from full_results import MODELS
from people_tables import TABLES, Table

from raft_ray import api
from raft_ray.config import settings
from raft_ray.runs.records import steps_done
from raft_ray.storage.files import write_whole

RUNS = (*(f"Granite/{table}" for table in TABLES), "360M/mattress", "360M/booking")
COLUMNS = {
    "right": "right",
    "declined": "declined",
    "search": "search",
    "admitted": "admitted",
    "own_test": "the report's accuracy",
    "near": "near facts",
    "far": "far facts",
}


def measure(model: str, table: Table, folder: Path, overrides: list[str]) -> dict[str, Any]:
    """Trains, and returns the run's own scores beside those on people's questions."""
    run = api.run("auto", [f"model.path={model}", *overrides], train=table.train, run_dir=folder, resume=True)
    shutil.rmtree(folder / "checkpoints", ignore_errors=True)
    config = settings.load(str(folder))
    keys = {
        "data.train": config.data.train,
        "data.teaches": "knowledge",
        "distill.refusal": config.distill.refusal,
        "model.dtype": config.model.dtype.value,
        "model.context": config.model.context,
        "eval.domain_max_new_tokens": config.eval.domain_max_new_tokens,
        "eval.batch": config.eval.batch,
        "rollout.kv_cache_gib": config.rollout.kv_cache_gib,
        "eval.ifeval_rows": 0,
        "eval.facts_rows": 0,
        "eval.general_rows": 1,
        "eval.general_max_new_tokens": 1,
    }
    asked = api.evaluate(folder / "model", keys, test=table.people, run_dir=f"{folder}-people", resume=True)
    own, people = run.scores[run.evaluation["main"]], asked.scores["model"]
    answerable = sum(bool(row["answer"]) for row in table.people)
    return {
        "steps": steps_done(folder),
        "answerable": answerable,
        "unanswerable": len(table.people) - answerable,
        "right": people.accuracy,
        "declined": people.declined,
        "search": people.search_accuracy,
        "admitted": None if people.invented is None else 1 - people.invented,
        "own_test": own.accuracy,
        "near": own.near_facts_kept,
        "far": own.far_facts_kept,
        "drift": own.drift,
    }


def markdown(measured: dict[str, dict[str, Any]]) -> str:
    """Returns the table of `docs/results.md`."""
    lines = [f"| run | {' | '.join(COLUMNS.values())} | drift |", f"|---|{'---:|' * (len(COLUMNS) + 1)}"]
    for name in filter(measured.__contains__, RUNS):
        shares = ("" if measured[name][key] is None else f"{measured[name][key]:.0%}" for key in COLUMNS)
        lines.append(f"| {name.replace('/', ', ')} | {' | '.join(shares)} | {measured[name]['drift']:.3f} |")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path, help="the folder with faq_mattress, faq_covid and facts_countries")
    parser.add_argument("overrides", nargs="*")
    parser.add_argument("--only", default="*", help="a pattern of runs, such as 'Granite/*'")
    parser.add_argument("--out", type=Path, default=Path(__file__).with_name("results") / "people.json")
    parser.add_argument("--runs", type=Path, default=Path("runs/people"))
    arguments = parser.parse_intermixed_args()
    arguments.runs.mkdir(parents=True, exist_ok=True)
    measured = json.loads(arguments.out.read_text()) if arguments.out.exists() else {}
    for name in RUNS:
        if name not in measured and fnmatch(name, arguments.only):
            size, table = name.split("/")
            rows = TABLES[table](arguments.data, arguments.runs)
            measured[name] = measure(MODELS[size], rows, (arguments.runs / name).absolute(), arguments.overrides)
            write_whole(arguments.out, json.dumps(measured, indent=1) + "\n")
    print(markdown(measured))


if __name__ == "__main__":
    main()
