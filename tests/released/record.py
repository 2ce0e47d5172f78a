"""Records what a release offers, and run folders that it wrote, for the tests that hold later code to them.

    cd CHECKOUT_OF_THE_RELEASE
    PYTHONPATH=$PWD python /PATH/TO/tests/released/record.py OUT [KEY=VALUE ...]

It writes `OUT/surface.json`, `OUT/configs/` with the resolved presets, and `OUT/runs.tar.xz` with a finished run, an
interrupted run and a comparison of the tiny model. The overrides go to all three.
"""

import ast
import dataclasses
import enum
import importlib
import inspect
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil
import typer

KEYS = ["run.baselines=[]", "data.limit=8", "learner.max_steps=4", "learner.checkpoint_every=2"]
KEYS += [f"{role}.threads=1" for role in ("rollout", "teacher", "learner")]
OF_THE_MACHINE = shutil.ignore_patterns("logs", "tensorboard", "events.jsonl", "cluster.json", "run.lock", "*.html")


def config_keys(section, prefix=""):
    for field in dataclasses.fields(section):
        value = getattr(section, field.name)
        yield from (
            config_keys(value, f"{prefix}{field.name}.") if dataclasses.is_dataclass(value) else [prefix + field.name]
        )


def commands():
    """Returns the flags of each command."""
    from raft_ray.cli import app

    program = typer.main.get_command(app)
    return {
        name: [flag for parameter in command.params for flag in parameter.opts if flag.startswith("-")]
        for name, command in {"": program, **program.commands}.items()
    }


def parameters(function):
    """Returns a callable's parameters as in `a b= * c`, where `=` marks a default."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return ""
    words = []
    for name, parameter in signature.parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in words:
            words.append("*")
        if parameter.kind is parameter.VAR_KEYWORD:
            words.append("**")
        elif parameter.kind is not parameter.VAR_POSITIONAL:
            words.append(name + "=" * (parameter.default is not parameter.empty))
    return " ".join(words)


def signatures():
    """Returns the parameters of every public function and class, and of every name in an `__all__`."""
    found = {}
    for path in sorted([*Path("raft_ray").rglob("*.py"), *Path("actors").rglob("*.py")]):
        if path.stem == "__main__":
            continue
        module = importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
        names = [node.name for node in ast.parse(path.read_text()).body if hasattr(node, "name")]
        for name in [*names, *getattr(module, "__all__", ())]:
            if not name.startswith("_"):
                value = getattr(module, name)
                found[f"{module.__name__}:{name}"] = "" if isinstance(value, enum.EnumType) else parameters(value)
    return found


def record_surface(out):
    from raft_ray import config

    is_first = Path("raft_ray/settings").exists()
    settings = importlib.import_module("raft_ray.settings" if is_first else "raft_ray.config.settings")
    names = signatures()
    if is_first:  # It promised its contracts, the names of its `__init__` files, and those that its docs named.
        promised = (out / "promised.txt").read_text().split()
        names = {name: value for name, value in names.items() if name in promised or name.split(":")[0] in promised}
    enums = {name: kind for name, kind in vars(config).items() if isinstance(kind, enum.EnumType)}
    surface = {
        "keys": list(config_keys(config.Config())),
        "enums": {name: [member.value for member in kind] for name, kind in enums.items()},
        "commands": commands(),
        "presets": settings.presets(),
        "signatures": names,
    }
    (out / "surface.json").write_text(json.dumps(surface, indent=1) + "\n")
    (out / "configs").mkdir(exist_ok=True)
    for preset in settings.presets():
        settings.save(settings.load(preset), out / "configs" / f"{preset}.yaml")
    return surface


def record_runs(out, overrides, batch_key):
    with tempfile.TemporaryDirectory(prefix="raft-ray-release-") as temporary:
        work, kept = Path(temporary), Path(temporary, "kept")

        def start(command, *keys):
            arguments = [command, "smoke", *KEYS, *overrides, *keys, "--run-dir", command]
            return psutil.Popen([sys.executable, "-m", "raft_ray", *arguments], cwd=work)

        def keep_when_done(process, command, name):
            if process.wait():
                raise subprocess.CalledProcessError(process.returncode, command)
            shutil.copytree(work / command, kept / name, ignore=OF_THE_MACHINE)

        run, metrics = start("run"), work / "run" / "metrics.jsonl"
        while run.poll() is None and not (metrics.exists() and metrics.read_text().count("\n") >= 3):
            time.sleep(0.005)
        # A folder whose processes are all suspended is what a kill would leave.
        processes = [*reversed(run.children(recursive=True)), run]
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        shutil.copytree(work / "run", kept / "interrupted", ignore=OF_THE_MACHINE)
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.resume()
        keep_when_done(run, "run", "finished")
        keys = ["compare.methods=[sft,fapm]", "refine.enabled=false", f"compare.grid={{{batch_key}: [2]}}"]
        keep_when_done(start("compare", *keys, "distill.target=gold"), "compare", "compared")
        with tarfile.open(out / "runs.tar.xz", "w:xz") as archive:
            archive.add(kept, ".")


if __name__ == "__main__":
    folder = Path(sys.argv[1]).absolute()
    known = record_surface(folder)["keys"]
    record_runs(folder, sys.argv[2:], "learner.batch" if "learner.batch" in known else "learner.global_batch_size")
