"""Measures stage 1's guards on real models' rewrites, whose labels were written by a model.

    python benchmarks/guards.py FOLDER [KEY=VALUE ...] [--show]

`results/labelled_rewrites.jsonl` has rewrites of MedQuAD (CC BY 4.0) and WebQuestions (CC BY 4.0) answers by five
models. Each line names its training row in FOLDER, which has both data sets as JSON lines. The guards shall pass the
`faithful` rewrites, and refuse the `changed` and the `false` ones. The keys go to the preset `auto`.
"""

import argparse
import json
from collections import Counter
from pathlib import Path

from rich.progress import track

from raft_ray.auto.recipe import WORDLLAMA_TAU
from raft_ray.config import settings
from raft_ray.generation.embed import make_embedder
from raft_ray.refine.judges import Case, filter_cases
from raft_ray.refine.screening import refusals

BATCH = 32


def read_lines(path: Path) -> list[dict]:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--show", action="store_true", help="print the rewrites that were misjudged")
    arguments = parser.parse_args()
    refine = settings.load("auto", [f"refine.tau={WORDLLAMA_TAU}", *arguments.overrides]).refine
    lines = read_lines(Path(__file__).parent / "results" / "labelled_rewrites.jsonl")
    tables = {name: read_lines(arguments.data / name / "train.jsonl") for name in {line["set"] for line in lines}}
    rows = [tables[line["set"]][line["row"]] for line in lines]
    cases = [Case(row["question"], row["answer"], line["rewrite"]) for row, line in zip(rows, lines, strict=True)]
    similar = filter_cases(cases, make_embedder(refine.embedder), refine.similarity_on, refine.tau, by_kind=True)[1]
    reasons = []
    for start in track(range(0, len(cases), BATCH), "guards", transient=True):
        reasons += refusals(cases[start : start + BATCH], refine, similar=list(similar[start : start + BATCH]))
    counts = Counter((line["set"], line["label"]) for line in lines)
    passed = Counter((line["set"], line["label"]) for line, reason in zip(lines, reasons, strict=True) if not reason)
    print("| data set | label | passed |\n|---|---|---:|")
    for (name, label), count in sorted(counts.items()):
        print(f"| {name} | {label} | {passed[name, label]} of {count} |")
    for line, case, reason in zip(lines, cases, reasons, strict=True) if arguments.show else ():
        if line["label"] in (("faithful",) if reason else ("changed", "false")):
            print(f"{line['label']}, {reason or 'passed'}: {case.gold} -> {case.candidate}")


if __name__ == "__main__":
    main()
