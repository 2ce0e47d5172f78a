"""Memory of every process of a run over many steps of the tiny model; flat is what one wants to see.

    python benchmarks/soak.py [--steps 500] [--out FOLDER]

Trains RAFT on the tiny model with `max_staleness=1` and two rollout actors. Prints each process's memory early in
training, when a fifth of its steps were done, and at its end, and writes a picture and JSON.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path

from memory import MemoryWatch
from training import train_alone

ROLES = {
    "RolloutActor": "rollout actor",
    "TeacherActor": "teacher actor",
    "PipelineActor": "pipeline actor",
    "RayTrainWorker": "learner",
    "TrainController": "Ray Train's controller",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=500)
    parser.add_argument("--out", type=Path, default=Path(__file__).parent / "results")
    arguments = parser.parse_args()
    arguments.out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        run = Path(folder) / "run"
        keys = ["learner.checkpoint_every=100", "sync.max_staleness=1", "sync.in_flight=true", "rollout.actors=2"]
        metrics = run / "metrics.jsonl"

        def early() -> bool:
            return metrics.exists() and metrics.read_bytes().count(b"\n") >= arguments.steps // 5

        start = time.perf_counter()
        with MemoryWatch(ROLES, early) as watch:
            train_alone("smoke", run, arguments.steps, *keys)
        seconds = time.perf_counter() - start
        peak = max(json.loads(line)["object_store_peak"] for line in metrics.read_text().splitlines())
    facts = {"steps": arguments.steps, "seconds": seconds, "object_store_peak": peak}
    watch.write(arguments.out / "benchmark-soak", facts)


if __name__ == "__main__":
    main()
