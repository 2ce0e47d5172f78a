"""Compares the base model, SFT, the paper's RAFT and the preset `auto` on four data sets (`make results DATA=FOLDER`).

    python benchmarks/full_results.py FOLDER [KEY=VALUE ...] [--only PATTERN] [--out FOLDER] [--runs FOLDER]

Every method has the steps and the evaluation that `auto` chooses for the table, and a measured learning rate. Each
finished training is added to `results.json`, and the table and the picture are written again.
The same command continues after an interruption, also on another machine that has that file.
"""

import argparse
import json
import shutil
from collections import defaultdict
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

from matplotlib.figure import Figure
from matplotlib.ticker import PercentFormatter
from result_tables import Splits, load_tables

from raft_ray import api
from raft_ray.config import settings
from raft_ray.maths.stats import Estimate, estimate, ratio
from raft_ray.runs.measured_rate import read_rate
from raft_ray.runs.records import steps_done
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_lines

PAPER_KEYS = (
    "refine.by_kind",
    "refine.guarded",
    "refine.require_key_facts",
    "refine.entailment_model",
    "refine.tau",
    "refine.attempts",
    "refine.fuser",
    "teacher.reference",
    "distill.balance",
    "distill.max_lambda",
    "distill.target",
)
"""The keys in which the method of the preset `paper` differs from that of `auto` without its additions."""
_PAPER = settings.flatten(settings.load("paper", []))
_PLAIN = ["distill.rehearsal.rows=0", "distill.rewordings=0", "sync.max_staleness=0"]
_SFT = [*_PLAIN, "distill.method=sft"]
METHODS = {
    "sft": _SFT,
    "sft-usual-rate": [*_SFT, "learner.lr=1e-4"],
    "paper": [*_PLAIN, *(f"{key}={json.dumps(_PAPER[key])}" for key in PAPER_KEYS)],
    "auto": [],
    "no-teacher": ["distill.balance=fixed", "distill.fixed_lambda=0", "distill.rehearsal.kind=replay_kl"],
}
LABELS = {
    "auto": "RAFT+",
    "sft": "SFT",
    "paper": "RAFT",
    "base": "base",
    "sft-usual-rate": "SFT at a rate of 1e-4",
    "no-teacher": "RAFT+ with cross-entropy alone",
    "open-book": "base with the passage in view",
}
MODELS = {
    "135M": "HuggingFaceTB/SmolLM2-135M-Instruct",
    "360M": "HuggingFaceTB/SmolLM2-360M-Instruct",
    "Granite": "ibm-granite/granite-4.0-350m",
    "3B": "HuggingFaceTB/SmolLM3-3B",
}
TRAININGS = {
    ("3B", "half-prose"): ("sft", "sft-usual-rate", "paper", "auto"),
    ("Granite", "facts"): ("sft", "paper", "auto"),
    ("Granite", "labels"): ("sft", "auto"),
    ("Granite", "prose"): ("sft", "paper", "auto"),
    ("Granite", "documents"): ("sft", "auto", "no-teacher"),
    ("135M", "facts"): ("sft", "auto"),
    ("360M", "facts"): ("auto",),
}
"""The methods that are trained, by model and table."""
FACTS = ("far", "near")
Measured = dict[str, dict[str, Any]]


class Cell(NamedTuple):
    """One training."""

    size: str
    table: str
    method: str
    seed: int

    @property
    def name(self) -> str:
        return f"{self.size}/{self.table}/{self.method}/seed{self.seed}"


def cells() -> Iterator[Cell]:
    for (size, table), methods in TRAININGS.items():
        for method in methods:
            yield Cell(size, table, method, 0)


def measure(cell: Cell, table: Splits, runs: Path, overrides: list[str]) -> dict[str, Any]:
    """Trains and evaluates, and returns the scores of the base and of the trained model."""
    keys = [f"model.path={MODELS[cell.size]}", f"run.seed={cell.seed}", *METHODS[cell.method], *overrides]
    result = api.run("auto", keys, train=table.train, test=table.test, run_dir=runs / cell.name, resume=True)
    shutil.rmtree(result.run_dir / "checkpoints", ignore_errors=True)
    return summarise(result)


def summarise(result: api.RunResult) -> dict[str, Any]:
    """Returns the entry of `results.json` for a finished run."""
    blocks = result.evaluation["methods"]
    return {
        "steps": steps_done(result.run_dir),
        "lr": read_rate(result.run_dir),
        "seconds": sum(line["seconds"]["total"] for _, line in read_lines(result.run_dir / "metrics.jsonl")),
        "base": _scores(blocks["base"]),
        "tuned": _scores(blocks[result.evaluation["main"]]),
    }


def _scores(block: dict[str, Any]) -> dict[str, Any]:
    """Grades are kept as a string with one digit per question."""
    parts = {"domain": block["domain"], "use": block.get("use"), "ifeval": block["ifeval"], **(block["facts"] or {})}
    parts["open_book"] = block.get("open_book")
    grades = {name: "".join(str(int(each)) for each in part["correct"]) for name, part in parts.items() if part}
    return grades | {"drift": block["drift"]["kl"], "words": block["length"]["words_mean"], "scorer": block["scorer"]}


def _by_table(measured: Measured) -> dict[str, dict[str, list[dict[str, Any]]]]:
    """Returns the scores of each seed, by table and method."""
    tables: dict[str, dict[str, list[dict[str, Any]]]] = defaultdict(dict)
    for cell in (cell for cell in cells() if cell.name in measured):
        methods = tables[f"{cell.table}, {cell.size}"]
        training = measured[cell.name]
        methods.setdefault("base", [training["base"]])
        if grades := training["base"].get("open_book"):
            methods.setdefault("open-book", [{"domain": grades, "drift": 0.0}])
        # Each seed draws its own prompts of IFEval, so it is compared with its own evaluation of the base.
        own = {"seed": cell.seed, "lr": training["lr"], "base_ifeval": training["base"].get("ifeval", "")}
        methods.setdefault(cell.method, []).append(training["tuned"] | own)
    return tables


def _grades(seeds: list[dict[str, Any]], name: str) -> list[list[int]]:
    return [list(map(int, seed[name])) for seed in seeds]


def _percent(share: Estimate, digits: int) -> str:
    interval = "" if share.low is None or share.high is None else f" ({100 * share.low:.0f} to {100 * share.high:.0f})"
    return f"{share.mean:.{digits}%}{interval}"


def markdown(measured: Measured) -> str:
    """Returns the table of results, without the columns that no training has a figure for."""
    header = ["table", "method", "accuracy", "reverse", "far facts kept", "near facts kept", "IFEval kept", "drift"]
    rows = [
        _row(table, method, scores)
        for table, methods in _by_table(measured).items()
        for method, seeds in methods.items()
        for scores in seeds
    ]
    columns = zip([*header, "rate"], ["---", "---", *["---:"] * 7], *rows, strict=True)
    lines = zip(*(column for column in columns if any(column[2:])), strict=True)
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _row(table: str, method: str, scores: dict[str, Any]) -> list[str]:
    """Returns the cells of one model. A figure that was not measured is empty."""
    is_trained = method != "base"
    facts = [scores.get(kind, "") if is_trained else "" for kind in FACTS]
    ifeval = ""
    if "1" in scores.get("base_ifeval", ""):
        ifeval = _percent(ratio(_grades([scores], "ifeval"), _grades([scores], "base_ifeval")), 0)
    return [
        table if method == "base" else "",
        LABELS[method] + (", second seed" if scores.get("seed") else ""),
        _percent(estimate(_grades([scores], "domain")), 1),
        *(grades and f"{grades.count('1')} of {len(grades)}" for grades in (scores.get("use", ""), *facts)),
        ifeval,
        f"{scores['drift']:.3f}",
        f"{scores['lr']:.1e}" if scores.get("lr") else "",
    ]


def draw(measured: Measured, path: Path) -> None:
    tables = _by_table(measured)
    figure = Figure(figsize=(1 + 3.2 * len(tables), 3.4), layout="constrained")
    panels = figure.subplots(1, len(tables), squeeze=False, sharey=True)[0]
    for panel, (table, methods) in zip(panels, tables.items(), strict=True):
        for method, seeds in methods.items():
            accuracy = estimate(_grades(seeds, "domain"))
            drift = fmean(seed["drift"] for seed in seeds)
            colour = f"C{list(LABELS).index(method)}"
            panel.vlines(drift, accuracy.low, accuracy.high, colour)
            panel.plot(drift, accuracy.mean, "o", color=colour, label=LABELS[method])
        panel.set(title=table, xlabel="drift (nats per token)")
    panels[0].set_ylabel("accuracy, with 95% interval")
    panels[0].yaxis.set_major_formatter(PercentFormatter(1))
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside upper center", ncols=len(LABELS), frameon=False)
    figure.savefig(path, dpi=120)


def publish(measured: Measured, folder: Path) -> None:
    write_whole(folder / "results.md", markdown(measured))
    draw(measured, folder / "results.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path, help="the data sets that benchmarks/result_tables.py describes")
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--only", default="*", help="the trainings to run, such as '135M/facts/*/seed0'")
    parser.add_argument("--out", type=Path, default=Path(__file__).parent / "results")
    parser.add_argument("--runs", type=Path, default=Path("runs/results"))
    arguments = parser.parse_args()
    try:
        tables = load_tables(arguments.data)
    except (OSError, ValueError) as error:
        parser.error(str(error))
    file = arguments.out / "results.json"
    saved: Any = json.loads(file.read_text()) if file.exists() else {"overrides": arguments.overrides, "trainings": {}}
    if saved["overrides"] != arguments.overrides:
        parser.error(f"{file} was measured with the overrides {saved['overrides']}; name another folder with --out")
    measured = saved["trainings"]
    missing = [cell for cell in cells() if cell.name not in measured and fnmatch(cell.name, arguments.only)]
    arguments.out.mkdir(parents=True, exist_ok=True)
    for number, cell in enumerate(missing, 1):
        print(f"Training {number} of {len(missing)}: {cell.name}", flush=True)
        measured[cell.name] = measure(cell, tables[cell.table], arguments.runs, arguments.overrides)
        write_whole(file, json.dumps(saved, indent=1) + "\n")
        publish(measured, arguments.out)
    if measured and not missing:
        publish(measured, arguments.out)
    print(markdown(measured))


if __name__ == "__main__":
    main()
