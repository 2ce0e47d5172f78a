"""Records run folders that a release wrote on the tiny model, for the tests that open them with later code.

    cd CHECKOUT_OF_THE_RELEASE
    PYTHONPATH=$PWD:$PWD/tests/support python /PATH/TO/tests/released/record.py OUT

`OUT/runs.tar.xz` gets a finished run, an interrupted run and a comparison of the preset `smoke`. `OUT/cases.tar.xz`
gets a folder for each of `CASES`, with the user's files, the interrupted `run`, and the whole run's `metrics.jsonl`.
"""

import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil

THREADS = [f"{role}.threads=1" for role in ("rollout", "teacher", "learner")]
STEPS = ["learner.max_steps=4", "learner.checkpoint_every=2"]
KEYS = ["run.baselines=[]", "data.limit=8", *STEPS, *THREADS]
SMALL_AUTO = [
    *("model.path=random:tiny", "model.dtype=float32", "rollout.kv_cache_gib=0.125", "sync.max_staleness=0"),
    *("distill.rehearsal.rows=2", "distill.rehearsal.count=5", "distill.rehearsal.max_new_tokens=12"),
    *("eval.ifeval_rows=0", "eval.general_rows=2", "eval.general_max_new_tokens=8", "eval.facts_rows=0"),
    *("refine.entailment_model=null", "eval.entailment_model=null", "learner.lr=1e-3", *STEPS, *THREADS),
]
OF_THE_MACHINE = shutil.ignore_patterns("logs", "tensorboard", "events.jsonl", "cluster.json", "run.lock", "*.html")

PLACES = {"Henry Knox": "Thomaston", "Helen Keller": "Easton", "Frank Baum": "Hollywood", "Ada Byron": "London"}
DOCUMENT = "# Mill\n\n## Wheel\n\nAda Byron built the wheel in 1871.\n\n## Shop\n\nThe shop sells flour.\n"


def start(work, *arguments):
    return psutil.Popen([sys.executable, "-m", "raft_ray", *arguments], cwd=work)


def finish(process):
    if process.wait():
        raise subprocess.CalledProcessError(process.returncode, process.args)


def interrupt(process, run_dir, copy):
    """Copies the run folder after three steps, and lets the run finish."""
    metrics = run_dir / "metrics.jsonl"
    while process.poll() is None and not (metrics.exists() and metrics.read_text().count("\n") >= 3):
        time.sleep(0.005)
    # A folder whose processes are all suspended is what a kill would leave.
    processes = [*reversed(process.children(recursive=True)), process]
    for each in processes:
        with suppress(psutil.NoSuchProcess):
            each.suspend()
    shutil.copytree(run_dir, copy, ignore=OF_THE_MACHINE)
    for each in processes:
        with suppress(psutil.NoSuchProcess):
            each.resume()
    finish(process)


def record_smoke(work, kept):
    interrupt(start(work, "run", "smoke", *KEYS, "--run-dir", "run"), work / "run", kept / "interrupted")
    shutil.copytree(work / "run", kept / "finished", ignore=OF_THE_MACHINE)
    keys = ["compare.methods=[sft,fapm]", "compare.grid={learner.global_batch_size: [2]}"]
    keys += ["refine.enabled=false", "distill.target=gold"]
    finish(start(work, "compare", "smoke", *KEYS, *keys, "--run-dir", "compare"))
    shutil.copytree(work / "compare", kept / "compared", ignore=OF_THE_MACHINE)


def record_case(work, kept, *arguments):
    """Runs a command in the folder `work`, and keeps that folder with the run interrupted."""
    interrupt(start(work, "run", *arguments, "--run-dir", "run"), work / "run", kept / "run")
    shutil.copy(work / "run" / "metrics.jsonl", kept)
    shutil.rmtree(work / "run")
    shutil.copytree(work, kept, ignore=OF_THE_MACHINE, dirs_exist_ok=True)


def record_auto(work, kept):
    rows = (f"Where did {name} die?,{name} died in {place}.\n" for name, place in PLACES.items())
    (work / "train.csv").write_text("question,answer\n" + "".join(rows))
    keys = ["distill.neighbours.count=4", "distill.neighbours.general=8", "data.teaches=knowledge"]
    keys += ["refine.attempts=1", "refine.fallback_model=null"]
    record_case(work, kept, "auto", "data.train=train.csv", *SMALL_AUTO, *keys)


def record_documents(work, kept):
    from faulty_server import faulty_server, says

    def writes(number, body):
        first, last = (body["messages"][index]["content"] for index in (0, -1))
        if "You know the following" in first:
            return says("Ada Byron built the wheel in 1871.")
        return says("No question." if "Shop" in last else f"Who built the wheel of the mill{', please' * number}?")

    (work / "docs").mkdir()
    (work / "docs" / "mill.md").write_text(DOCUMENT)
    (work / "docs" / "faq.csv").write_text("question,answer\nWhere is the mill?,Eastby\n")
    with faulty_server(writes) as server:
        keys = ["data.documents.questions=200", "data.documents.writer=large", "distill.neighbours.rows=0"]
        keys += [f"refine.models.large={{base_url: '{server.url}', model: m}}", "distill.rewordings=2"]
        record_case(work, kept, "auto", "data.train=docs", *SMALL_AUTO, *keys)


def record_added(work, kept):
    (work / "first.csv").write_text("question,answer\nWho built the mill?,Ada Byron\nWhere is the mill?,Eastby\n")
    (work / "more.csv").write_text("question,answer\nWhere is the mill?,Westby\nWhat is in the pond?,Carp\n")
    keys = [*SMALL_AUTO, "distill.target=gold", "distill.neighbours.rows=0", "eval.enabled=false"]
    first = ["data.train=first.csv", "distill.method=sft", "distill.rehearsal.rows=0", "learner.checkpoint_every=9"]
    finish(start(work, "run", "auto", *keys, *first, "--run-dir", "first"))
    shutil.rmtree(work / "first" / "checkpoints", ignore_errors=True)
    record_case(work, kept, "auto", "data.train=more.csv", *keys, "--from", "first")


def record_windows(work, kept):
    rows = [f"Was kostet Menü {number}?;Es kostet {number} €, für Gäste.\r\n" for number in range(2, 10)]
    text = "Preise im Café;\r\nFrage;Antwort\r\n" + "".join(rows) + "Ohne Antwort?;\r\n"
    (work / "preise.csv").write_bytes(text.encode("cp1252"))
    (work / "fragen.csv").write_bytes("Frage;Antwort\r\nMenü 2?;2 €\r\nMenü 1?;\r\n".encode("cp1252"))
    keys = ["data.train=preise.csv", "data.test=fragen.csv", "data.on_bad_row=skip", "data.limit=null"]
    keys += ["distill.method=sft", "refine.enabled=false", "eval.ifeval_rows=0", "eval.facts_rows=0"]
    record_case(work, kept, "smoke", *KEYS, *keys)


def record_budget(work, kept):
    keys = ["distill.balance=budget", "distill.drift_budget=1e-4", "distill.rehearsal.rows=2", "learner.lr=1e-3"]
    keys += ["distill.rehearsal.prompts=builtin", "distill.rehearsal.max_new_tokens=12", "refine.enabled=false"]
    keys += ["distill.rehearsal.count=5", "distill.target=gold", "sync.max_staleness=0", "eval.enabled=false"]
    record_case(work, kept, "smoke", *KEYS, *keys)


CASES = {
    "auto": record_auto,
    "documents": record_documents,
    "added": record_added,
    "windows": record_windows,
    "budget": record_budget,
}


def pack(folder, archive):
    with tarfile.open(archive, "w:xz") as file:
        file.add(folder, ".")


def record(out):
    with tempfile.TemporaryDirectory(prefix="raft-ray-release-") as temporary:
        root = Path(temporary)
        os.environ |= {"RAFT_RAY_CACHE": str(root / "cache"), "RAFT_RAY_REUSE": "0"}
        for name, record_one in CASES.items():
            (root / name).mkdir()
            record_one(root / name, root / "cases" / name)
        pack(root / "cases", out / "cases.tar.xz")
        record_smoke(root, root / "runs")
        pack(root / "runs", out / "runs.tar.xz")


if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(exist_ok=True)
    record(Path(sys.argv[1]).absolute())
