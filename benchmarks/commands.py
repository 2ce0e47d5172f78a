"""Times the commands and the functions of `raft_ray.api`, each on a small and on a large input.

    python benchmarks/commands.py [--only PATTERN] [--keep FOLDER] [--out FILE]

Each is timed in a new process, imports included. The functions that train or evaluate are timed through their commands,
which only call them. Those commands have the preset `smoke`, whose model computes next to nothing, so that their time
is raft-ray's own. The commands that only read have the preset `auto` with its default model. Every ratio is a time
divided by that of importing PyTorch and transformers, which any trainer has to do. `serve` and `scale` read no table,
and are left out.
"""

import argparse
import json
import random
import shlex
import subprocess
import sys
import tempfile
import time
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

from rich.console import Console
from rich.progress import track
from rich.table import Table

from raft_ray.storage.json_files import write_lines

SMALL = 30
IMPORTS = "from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel"
SMOKE = "smoke data.train={table} data.test=null data.limit=null run.baselines=[]"
FORMS = {
    "Which depot stocks the {}?": "The {} depot",
    "Who maintains the {} line?": "Team {}",
    "What should I do if the {} does not start?": "Unplug it, wait a minute, and then press the {} button twice.",
}


class Timed(NamedTuple):
    """A command line or a Python statement, and the rows of its large input.

    It may name the `table`, its `test`, a file of its `questions`, the `run` that was trained on it, and a `new` path.
    """

    line: str
    large: int
    is_python: bool = False


TIMED = {
    "doctor": Timed("doctor auto data.train={table}", 50_000),
    "show-config": Timed("show-config auto data.train={table}", 50_000),
    "show-prompts": Timed("show-prompts auto data.train={table}", 50_000),
    "show-prompts --json": Timed("show-prompts auto data.train={table} --json", 50_000),
    "run": Timed(f"run {SMOKE} --run-dir {{run}}", 2000),
    "prepare": Timed(f"prepare {SMOKE} --run-dir {{new}}", 2000),
    "refine": Timed(f"refine {SMOKE} --run-dir {{new}}", 2000),
    "train": Timed(f"train {SMOKE} distill.target=gold --run-dir {{new}}", 2000),
    "compare": Timed(f"compare {SMOKE} compare.methods=[sft,sdft] --run-dir {{new}}", 2000),
    "eval": Timed("eval {run} data.test={test} eval.domain_rows=null --run-dir {new}", 2000),
    "report": Timed("report {run}", 2000),
    "status": Timed("status {run}", 2000),
    "export jsonl": Timed("export {run} {new}.jsonl", 2000),
    "export xlsx": Timed("export {run} {new}.xlsx", 2000),
    "chat": Timed("chat {run} --max-new-tokens 16 < {questions}", 2000),
    "api.ask": Timed("api.ask(run, [row['question'] for row in rows], max_new_tokens=16)", 2000, is_python=True),
    "api.load_config": Timed("api.load_config('auto', ['data.train=' + table])", 50_000, is_python=True),
    "api.grade": Timed(
        "for row in rows: api.grade(row['question'], 'I believe: ' + row['answer'], row['answer'])", 130, is_python=True
    ),
    "api.check_rewrite": Timed(
        "for row in rows: api.check_rewrite(row['question'], row['answer'], 'I believe: ' + row['answer'])",
        130,
        is_python=True,
    ),
    "api.check_rewording": Timed(
        "for row in rows: api.check_rewording(row['question'], row['answer'], 'Tell me: ' + row['question'])",
        130,
        is_python=True,
    ),
}
"""In the order in which they run. Those that name `{run}` need the entry `run` before them."""


def write_table(folder: Path, count: int) -> dict[str, str]:
    """Writes `count` made-up facts into `folder`, and returns the paths that a `Timed` may name."""
    generator = random.Random(count)

    def name() -> str:
        return "".join(generator.choice("bdfklmnprstv") + generator.choice("aeiou") for _ in range(4)).title()

    forms = generator.choices(list(FORMS), k=count)
    rows = [{"question": form.format(name()), "answer": FORMS[form].format(name())} for form in forms]
    paths = {name: folder / f"{name}-{count}.jsonl" for name in ("table", "test")}
    paths |= {"questions": folder / f"questions-{count}.txt", "run": folder / f"run-{count}"}
    write_lines(paths["table"], rows)
    write_lines(paths["test"], [row | {"question": f"Tell me: {row['question']}"} for row in rows])
    paths["questions"].write_text("".join(f"{row['question']}\n" for row in rows))
    return {name: str(path) for name, path in paths.items()} | {"new": f"{tempfile.mkdtemp(dir=folder)}/new"}


def shell_line(timed: Timed, paths: dict[str, str]) -> str:
    """Returns the line that a shell runs for `timed`."""
    if not timed.is_python:
        quoted = {name: shlex.quote(path) for name, path in paths.items()}
        return f"set -f; {shlex.quote(sys.executable)} -m raft_ray {timed.line.format(**quoted)}"
    opening = "import json, sys; from raft_ray import api; run, table = sys.argv[1:]"
    program = f"{opening}; rows = list(map(json.loads, open(table)))\n{timed.line}"
    return shlex.join([sys.executable, "-c", program, paths["run"], paths["table"]])


def seconds(line: str) -> float:
    """Runs a line in a shell and returns its time. A failure ends the benchmark with the line's output."""
    start = time.perf_counter()
    ended = subprocess.run(line, shell=True, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    if ended.returncode:
        sys.exit(f"{line} failed:\n{ended.stderr[-2000:]}")
    return round(time.perf_counter() - start, 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=["*"], help="patterns of entries, such as 'show-*'")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the runs, for a later --only")
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the measurements")
    arguments = parser.parse_args()
    measured = json.loads(arguments.out.read_text()) if arguments.out and arguments.out.exists() else {}
    names = [name for name in TIMED if any(fnmatch(name, pattern) for pattern in arguments.only)]
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(arguments.keep or temporary).absolute()
        folder.mkdir(parents=True, exist_ok=True)
        imports = min(seconds(shlex.join([sys.executable, "-c", IMPORTS])) for _ in range(2))
        for name in track(names, "measuring", refresh_per_second=1):
            timed = TIMED[name]
            small, large = (seconds(shell_line(timed, write_table(folder, rows))) for rows in (SMALL, timed.large))
            measured[name] = {"imports": imports, "small": small, "large": large, "rows": timed.large}
            if arguments.out:
                arguments.out.write_text(json.dumps(measured, indent=1) + "\n")
    table = Table("", f"{SMALL} rows, against the imports", "large, against the imports", "rows", "ms per further row")
    for name, each in measured.items():
        ratios = (f"{each[size] / each['imports']:.1f}" for size in ("small", "large"))
        per_row = 1000 * max(0, each["large"] - each["small"]) / (each["rows"] - SMALL)
        table.add_row(name, *ratios, f"{each['rows']:,}", f"{per_row:.2f}")
    Console(width=120).print(table)


if __name__ == "__main__":
    main()
