"""Times the whole default command, in turn with TRL (`make bench`).

    python benchmarks/default_command.py [KEY=VALUE ...] [--train FILE --test FILE]
                                         [--rounds 1] [--trainers ...] [--out FILE] [--keep FOLDER]

A cold run begins with an empty cache of generations, and the warm run after it finds what the cold one has left.
Neither downloads a model that this machine has used before. TRL trains all weights on the same rows, with the batch
size and steps that `auto` chooses. It has no rewordings, rehearsal, teacher, checkpoints or evaluation. The
trainer `sft` does the same in raft-ray. The trainer `trl lora` trains an adapter, and is the yardstick for peak memory.
The trainer `trl replay` gets all examples of the latest `cold` run, and holds the model by a replayed KL.
Every ratio is this checkout's figure divided by the other's.
"""

import argparse
import json
import shutil
import sys
import tempfile
from functools import partial
from itertools import product
from pathlib import Path
from statistics import fmean

from rich.console import Console
from rich.progress import track
from timed_commands import (
    Figures,
    Measurements,
    Rounds,
    TrainerFailed,
    median_ratio,
    medians_table,
    phase_seconds,
    watch,
)

from actors.runtime.cpu_settings import cpu_environment
from raft_ray.auto import choose_settings
from raft_ray.config import DEFAULT_MODEL, settings
from raft_ray.config.scope import Scope
from raft_ray.storage.files import cached_models

ROOT = Path(__file__).parents[1]
TRAINERS = ("cold", "trl replay", "warm", "sft", "trl", "trl lora")
WHOLE = "whole command, s"
WRITTEN = "until the model is written, s"
MEMORY = "peak memory, GiB"
SFT = ["distill.method=sft", "distill.rehearsal.rows=0", "distill.rewordings=0", "eval.enabled=false"]


def prepare_cache(cache: Path, *, cold: bool) -> None:
    """Empties the cache of generations for a cold run, and checks that there is one for a warm run."""
    if not cold:
        if not (cache / "generations").exists():
            raise TrainerFailed("no cold run has filled its cache; measure both, or use the same --keep FOLDER")
        return
    shutil.rmtree(cache, ignore_errors=True)
    cache.mkdir()
    cached_models().mkdir(parents=True, exist_ok=True)
    for entry in cached_models().parent.iterdir():  # Models and downloads stay.
        if entry.name != "generations":
            (cache / entry.name).symlink_to(entry)


def measure(trainer: str, keys: list[str], folder: Path) -> Figures:
    """Runs one trainer in `folder`, and returns the figures by the names of the table's rows."""
    run_dir = Path(tempfile.mkdtemp(prefix=f"{trainer.replace(' ', '-')}-", dir=folder)) / "run"
    keys = [*keys, f"run.dir={run_dir}"]
    keys += SFT if trainer == "sft" else []
    if trainer == "trl replay":
        if not (own := max(folder.glob("cold-*/run/model"), key=lambda model: model.stat().st_mtime, default=None)):
            raise TrainerFailed("no cold run has written its examples; measure both, or use the same --keep FOLDER")
        command = [sys.executable, str(ROOT / "benchmarks" / "peers" / "trl_replay.py"), str(own.parent), str(run_dir)]
        variables = cpu_environment(keep_memory=True)
    elif trainer.startswith("trl"):
        config = settings.load("auto", keys)
        choose_settings(config, Scope.ALL)
        settings.save(config, run_dir.with_suffix(".yaml"))
        command = [sys.executable, str(ROOT / "benchmarks" / "peers" / "trl_sft.py"), str(run_dir.with_suffix(".yaml"))]
        command += ["--lora"] if trainer == "trl lora" else []
        # An allocator that keeps freed memory is faster, but raises the peak.
        variables = cpu_environment(keep_memory=trainer == "trl")
    else:
        cache = folder / ("sft-cache" if trainer == "sft" else "cache")
        prepare_cache(cache, cold=not trainer.endswith("warm"))
        command = [sys.executable, "-m", "raft_ray", "run", "auto", *keys]
        variables = {"RAFT_RAY_CACHE": str(cache), "RAFT_RAY_REUSE": "1"}
    seen = watch(command, variables, run_dir / "metrics.jsonl", None)
    steps = [json.loads(line) for line in (run_dir / "metrics.jsonl").read_text().splitlines()]
    before = seen.first_line - steps[0]["seconds"]["total"]
    return {
        WHOLE: seen.seconds,
        WRITTEN: seen.seconds - seconds_after_model(run_dir),
        "before the first step, s": before,
        "after the last step, s": seen.seconds - before - sum(step["seconds"]["total"] for step in steps),
        "steps": len(steps),
        **phase_seconds(steps),
        MEMORY: seen.memory / 2**30,
        **quality(run_dir / "eval.json"),
    }


def seconds_after_model(run_dir: Path) -> float:
    """Returns the time from the model's last file to the command's last line of output."""
    written = max(file.stat().st_mtime for file in (run_dir / "model").glob("*.safetensors"))
    return max(0.0, run_dir.with_suffix(".log").stat().st_mtime - written)


def quality(path: Path) -> Figures:
    """Returns the trained model's accuracy and the facts that it kept, as far as the run has measured them."""
    if not path.exists():
        return {}
    evaluation = json.loads(path.read_text())
    model = evaluation["methods"][evaluation["main"]]
    blocks = {"accuracy, %": model.get("domain")}
    blocks |= {f"{kind} facts kept, %": block for kind, block in (model.get("facts") or {}).items()}
    return {name: 100 * fmean(block["correct"]) for name, block in blocks.items() if block}


def show(rounds: Rounds) -> None:
    table = medians_table("default command", rounds)
    for title, name, other in (
        ("until the model is written, against TRL with a replayed KL", WRITTEN, "trl replay"),
        ("step against TRL's with a replayed KL", "step, s", "trl replay"),
        ("until the model is written, against TRL's SFT", WRITTEN, "trl"),
        ("step against TRL's SFT", "step, s", "trl"),
        ("step against that of sft", "step, s", "sft"),
        ("peak memory against TRL's with LoRA", MEMORY, "trl lora"),
    ):
        table.add_row(title, *(median_ratio(name, own, rounds.get(other, [])) for own in rounds.values()))
    Console(width=120).print(table)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--train", default="domain:geography:15", help="the training rows")
    parser.add_argument(
        "--test", help="the test questions; a built-in domain has its own, and a table is asked its rows"
    )
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--trainers", nargs="+", choices=TRAINERS, default=TRAINERS)
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the measurements")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the runs and their caches")
    arguments = parser.parse_args()
    own_test = arguments.train if arguments.train.startswith("domain:") else "null"
    sources = {"train": arguments.train, "test": arguments.test or own_test}
    keys = [f"data.{split}={Path(name).absolute() if Path(name).exists() else name}" for split, name in sources.items()]
    keys += [f"model.path={DEFAULT_MODEL}", *arguments.overrides]
    options = {"overrides": arguments.overrides, "rows": Path(arguments.train).name}
    saved = Measurements(arguments.out, options)
    turns = list(product(range(arguments.rounds), arguments.trainers))
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(arguments.keep or temporary).absolute()
        folder.mkdir(parents=True, exist_ok=True)
        for index, trainer in track(turns, "measuring", refresh_per_second=1):
            saved.take(index, "auto", trainer, partial(measure, trainer, keys, folder))
    show(saved.workloads["auto"])
    saved.exit_if_incomplete()


if __name__ == "__main__":
    main()
