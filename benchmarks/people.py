"""Trains the default command and its baselines, and asks each model people's own questions (`make results`).

    python benchmarks/people.py FOLDER [KEY=VALUE ...] [--only PATTERN] [--out FILE] [--runs FOLDER]

Each finished run is added to `people.json`, and the same command continues after an interruption. The key
`run.baselines=[]` leaves the baselines out.
"""

import argparse
import json
import shutil
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from people_tables import TABLES, Table

from raft_ray import api
from raft_ray.config import settings
from raft_ray.runs.records import steps_done
from raft_ray.storage.files import write_whole

MODELS = {"Granite": "ibm-granite/granite-4.0-350m", "360M": "HuggingFaceTB/SmolLM2-360M-Instruct"}
RUNS = (
    *(f"Granite/{table}" for table in TABLES),
    *("Granite/mattress/paper", "Granite/booking/paper", "360M/mattress", "360M/booking"),
    "Granite/news/teacher",
)
METHODS = {
    "": "the default",
    "sft": "SFT",
    "replay": "InstructReplay",
    "paper": "RAFT",
    "teacher": "the default with the teacher",
}
"""The label of each method, by the last part of its entry's name."""
COLUMNS = {
    "right": "right",
    "declined": "declined",
    "search": "search",
    "open_book": "open book",
    "admitted": "admitted",
    "own_test": "the report's accuracy",
    "near": "near facts",
    "far": "far facts",
}
PAPER_KEYS = (
    "refine.by_kind",
    "refine.guarded",
    "refine.require_key_facts",
    "refine.entailment_model",
    "refine.tau",
    "refine.attempts",
    "refine.fuser",
    "teacher.reference",
    "teacher.template",
    "teacher.mask_give_aways",
    "distill.balance",
    "distill.max_lambda",
    "distill.target",
)
"""The keys in which the method of the preset `paper` differs from that of `auto` without its additions."""

type Entries = dict[str, dict[str, Any]]


def paper_overrides() -> list[str]:
    """Returns the overrides that give `auto` the paper's method, and leave it the steps and the measured rate."""
    preset = settings.flatten(settings.load("paper", []))
    without_additions = ["distill.rehearsal.rows=0", "distill.rewordings=0", "sync.max_staleness=0"]
    return [*without_additions, *(f"{key}={json.dumps(preset[key])}" for key in PAPER_KEYS)]


def train(name: str, table: Table, folder: Path, overrides: list[str]) -> api.RunResult:
    """Trains the run of this name, or continues it."""
    variants = {"paper": paper_overrides(), "teacher": ["distill.balance=ema"]}
    method = variants.get(name.rpartition("/")[2], ["run.baselines=[sft,replay]"])
    keys = [f"model.path={MODELS[name.partition('/')[0]]}", *method, *overrides]
    test = table.people if table.is_run_test else None
    run = api.run("auto", keys, train=table.train, test=test, run_dir=folder, resume=True)
    shutil.rmtree(folder / "checkpoints", ignore_errors=True)
    return run


def ask_people(run_dir: Path, training: Path, table: Table) -> api.ModelScores:
    """Returns the scores on people's questions of the model in `training`, the folder of the run or of a baseline."""
    config = settings.load(str(run_dir))
    keys = {
        "data.train": config.data.train,
        "data.teaches": "knowledge",
        "distill.refusal": config.distill.refusal,
        "model.dtype": config.model.dtype.value,
        "model.context": config.model.context,
        "eval.domain_max_new_tokens": config.eval.domain_max_new_tokens,
        "eval.entailment_model": config.eval.entailment_model,
        "eval.batch": config.eval.batch,
        "rollout.kv_cache_gib": config.rollout.kv_cache_gib,
        "eval.ifeval_rows": 0,
        "eval.facts_rows": 0,
        "eval.general_rows": 1,
        "eval.general_max_new_tokens": 1,
    }
    folder = f"{run_dir}-people-{training.name}"
    return api.evaluate(training / "model", keys, test=table.people, run_dir=folder, resume=True).scores["model"]


def measure(name: str, run: api.RunResult, table: Table) -> Entries:
    """Returns an entry for the run's model and for each of its baselines."""
    answerable = sum(bool(row.get("answer") or row.get("answers")) for row in table.people)
    entries = {}
    for method, own in run.scores.items():
        if method == "base":
            continue
        is_main = method == run.evaluation["main"]
        training = run.run_dir if is_main else run.run_dir / "methods" / method
        people = own if table.is_run_test else ask_people(run.run_dir, training, table)
        entries[name if is_main else f"{name}/{method}"] = {
            "steps": steps_done(training),
            "answerable": answerable,
            "unanswerable": len(table.people) - answerable,
            "right": people.accuracy,
            "declined": people.declined,
            "open_book": _open_book(run),
            "search": people.search_accuracy,
            "admitted": None if people.invented is None else 1 - people.invented,
            "own_test": None if table.is_run_test else own.accuracy,
            "near": own.near_facts_kept,
            "far": own.far_facts_kept,
            "drift": own.drift,
        }
    return entries


def _open_book(run: api.RunResult) -> float | None:
    """Returns the base's accuracy with each question's passage in view, if the questions have passages."""
    accuracy: float | None = run.evaluation["methods"]["base"].get("open_book", {}).get("accuracy")
    return accuracy


def markdown(measured: Entries) -> str:
    """Returns the table of `docs/results.md`."""
    lines = [f"| run | method | {' | '.join(COLUMNS.values())} | drift |", f"|---|---|{'---:|' * (len(COLUMNS) + 1)}"]
    for run in RUNS:
        for method, label in METHODS.items():
            if run.count("/") > 1 or not (entry := measured.get(f"{run}/{method}" if method else run)):
                continue
            shares = ("" if entry.get(key) is None else f"{entry[key]:.0%}" for key in COLUMNS)
            lines.append(f"| {run.replace('/', ', ')} | {label} | {' | '.join(shares)} | {entry['drift']:.3f} |")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path, help="the folder with the data sets that people_tables.py describes")
    parser.add_argument("overrides", nargs="*")
    parser.add_argument("--only", default="*", help="a pattern of runs, such as 'Granite/*'")
    parser.add_argument("--out", type=Path, default=Path(__file__).with_name("results") / "people.json")
    parser.add_argument("--runs", type=Path, default=Path("runs/people"))
    arguments = parser.parse_intermixed_args()
    arguments.runs.mkdir(parents=True, exist_ok=True)
    measured = json.loads(arguments.out.read_text()) if arguments.out.exists() else {}
    for name in RUNS:
        if name not in measured and fnmatch(name, arguments.only):
            table = TABLES[name.split("/")[1]](arguments.data, arguments.runs)
            folder = (arguments.runs / name.replace("/", "-")).absolute()
            measured |= measure(name, train(name, table, folder, arguments.overrides), table)
            write_whole(arguments.out, json.dumps(measured, indent=1) + "\n")
    print(markdown(measured))


if __name__ == "__main__":
    main()
