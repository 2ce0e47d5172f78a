"""Commands that do the work: refine, train, compare, evaluate, and all of it at once."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer

from raft_ray.checks import check
from raft_ray.cli.app import ConfigArgument, Overrides, Resume, RunDir, command, named_config, ready, say, there
from raft_ray.config import Config
from raft_ray.config.references import at_commit
from raft_ray.config.resume import settle_names
from raft_ray.config.scope import Scope
from raft_ray.config.settings import configs_dir
from raft_ray.errors import ConfigError
from raft_ray.runs.folders import check_run_dir

PRESET = configs_dir() / "raft.yaml"
"""Whose settings a model alone is measured with; `raft` may be a run here."""


@command("run")
def run(
    config: ConfigArgument = "demo", overrides: Overrides = None, resume: Resume = False, run_dir: RunDir = None
) -> None:
    r"""Refine, train, evaluate and report: a whole run, in order.

    Takes the data that the config names, and ends with RUN/report.html.

    [bold]Examples[/bold]
      raft-ray run demo
      raft-ray run raft data.train=train.jsonl data.test=test.jsonl
      raft-ray run demo "run.baselines=\[sft,opd]" --run-dir runs/three
      raft-ray run runs/three --resume
    """
    checked = ready("run", config, overrides, resume, run_dir)
    from actors.run import run as run_all

    run_all(checked)


@command("refine")
def refine(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    resume: Resume = False,
    run_dir: RunDir = None,
    export: Annotated[
        tuple[str, Path] | None,
        typer.Option("--export", metavar="FORMAT OUT", help="Export the rows as well; see raft-ray export."),
    ] = None,
) -> None:
    """Stage 1 alone: rewrite the answers, filter and fuse them.

    Writes RUN/refined/, which can be trained on later.

    [bold]Examples[/bold]
      raft-ray refine raft data.train=train.jsonl --run-dir runs/refined
      raft-ray train raft data.train=runs/refined/refined
      raft-ray refine demo data.limit=50 refine.tau=0.9 --run-dir runs/tau9
      raft-ray refine demo --export jsonl refined.jsonl
    """
    checked = ready("refine", config, overrides, resume, run_dir)
    from raft_ray.refine import export as exports

    if export is not None:
        exports.check_export(*export)
    from actors.run import refine as refine_rows

    folder = refine_rows(checked)
    say("refined rows", folder)
    if export is not None:
        exports.export(folder, *export)
        say("exported rows", export[1])


@command("export")
def export_run(
    run: Annotated[
        Path, typer.Argument(metavar="RUN", callback=there, help="The folder of a run that refined, or trained LoRA.")
    ],
    out: Annotated[Path, typer.Argument(metavar="OUT", help="The new file or folder.")],
    overrides: Overrides = None,
    form: Annotated[
        str | None,
        typer.Option("--format", metavar="FORMAT", help="hf, jsonl, parquet, adapter or merged; else by OUT's ending."),
    ] = None,
    step: Annotated[
        int | None, typer.Option("--step", metavar="STEP", help="The adapter of this checkpoint.", show_default=False)
    ] = None,
) -> None:
    """Write a run's refined rows or LoRA adapter for other tools.

    Each row is a chat that ends with the fused answer. hf is a folder for
    datasets.load_from_disk; jsonl a file for TRL, axolotl or LLaMA-Factory.
    adapter is a folder for peft and vllm serve --lora-modules, merged the
    whole model; both also of a checkpoint, while a run goes on.

    [bold]Examples[/bold]
      raft-ray export runs/refined refined-hf
      raft-ray export runs/refined refined.jsonl
      raft-ray export runs/lora my-adapter --format adapter --step 100
    """
    if form in ("adapter", "merged"):
        if not (run / "config.yaml").is_file():
            raise ConfigError(f"{run}: no config.yaml there; name the folder of a run that trained")
        from actors.distill.adapter_export import export_adapter

        say(export_adapter(named_config(str(run), overrides), out, merged=form == "merged", step=step), out)
        return
    if step is not None or overrides:
        extra = " ".join(overrides or [f"--step {step}"])
        raise ConfigError(f"{extra}: refined rows have no steps or keys; leave it out, or add --format adapter")
    from raft_ray.refine.export import export as export_rows

    count = export_rows(run / "refined", form or out.suffix.removeprefix(".") or "hf", out)
    say(f"exported {count:,} rows", out)


@command("train")
def train(
    config: ConfigArgument = "demo", overrides: Overrides = None, resume: Resume = False, run_dir: RunDir = None
) -> None:
    """Stage 2 alone: train distill.method on the data.

    Writes RUN/model/, which vllm serve loads.

    [bold]Examples[/bold]
      raft-ray train raft data.train=runs/refined/refined --run-dir runs/trained
      raft-ray train sft data.train=train.jsonl learner.max_steps=100
      raft-ray train sft data.train=train.jsonl distill.rehearsal.rows=4
      raft-ray train runs/trained --resume
    """
    checked = ready("train", config, overrides, resume, run_dir)
    from actors.run import train as train_model

    say("model", train_model(checked))


@command("compare")
def compare(
    config: ConfigArgument = "demo", overrides: Overrides = None, resume: Resume = False, run_dir: RunDir = None
) -> None:
    r"""Train several methods on the same data and compare them.

    Evaluates every model, says what each gained and kept, and writes
    RUN/compare.html.

    [bold]Examples[/bold]
      raft-ray compare demo --run-dir runs/comparison
      raft-ray compare demo "compare.methods=\[sft,raft]" "compare.seeds=\[0,1,2]"
      raft-ray compare runs/comparison --resume
    """
    checked = ready("compare", config, overrides, resume, run_dir)
    from actors.compare import compare as compare_methods

    say("comparison", compare_methods(checked))


@command("eval")
def evaluate(
    target: Annotated[
        str, typer.Argument(metavar="MODEL|CONFIG", help="Model, adapter or run folder, hub name, preset or YAML file.")
    ],
    overrides: Overrides = None,
    model: Annotated[
        str | None,
        typer.Option("--model", metavar="PATH", help="With a CONFIG: the model; else a run folder's, or model.path."),
    ] = None,
    base: Annotated[
        str | None,
        typer.Option("--base", metavar="PATH", help="With a MODEL: the model it came from, to measure what it lost."),
    ] = None,
    run_dir: RunDir = None,
    resume: Resume = False,
) -> None:
    """Measure a model, alone or beside the base that it came from.

    Takes accuracy on data.test, IFEval and length; beside the base also drift
    and distance of the weights. Writes eval.json into a run folder of its own,
    such as runs/demo-eval. MODEL may be a model folder, a peft adapter (of
    --base, or of the base that it names), a run folder (whose trained model it
    is), or a config with --model.

    [bold]Examples[/bold]
      raft-ray eval ./my-model
      raft-ray eval ./my-model --base ./original data.test=test.jsonl
      raft-ray eval ./my-adapter --base HuggingFaceTB/SmolLM3-3B
      raft-ray eval runs/demo
      raft-ray eval demo --model ./my-model
      raft-ray eval runs/demo --resume
    """
    config, named, has_base = _read(target, overrides or [], model, base, run_dir)
    config.run.resume |= resume
    settle_names(config, overrides or [])
    check(config, Scope.EVALUATE)
    check_run_dir(config)
    from raft_ray import models

    original = measured = models.source(config.model)
    if named:
        measured = models.given(at_commit(named, "model"), config.model)
        models.check_weights(measured, config.model)
        models.load_chat(measured, config.model)
    from actors.run import evaluate_model

    evaluate_model(config, measured, base=original if has_base else None)
    say("results", Path(config.run.dir) / "eval.json")


def _read(
    target: str, overrides: list[str], model: str | None, base: str | None, run_dir: str | None
) -> tuple[Config, str | None, bool]:
    """The settings to measure with, the model to measure unless it is theirs, and whether theirs is known as its base.
    Raises `ConfigError` for an option that does not go with the argument."""
    path = Path(target)
    if path.is_dir():
        is_model = any((path / name).is_file() for name in ("config.json", "adapter_config.json"))
        if not is_model and not (path / "config.yaml").is_file():
            raise ConfigError(
                f"{target}: holds no model (config.json), adapter (adapter_config.json) or run (config.yaml)"
            )
    else:  # A built-in name, or one of the hub, which has a slash.
        named = target.startswith("random:") or target.count("/") == 1
        is_model = named and not path.exists() and path.suffix not in (".yaml", ".yml")
    if is_model:
        if model is not None:
            raise ConfigError(
                f"--model {model}: goes with a config, and {target} is a model itself; leave one of them out"
            )
        whole = os.path.abspath(target.replace(":", "/"))
        folder = f"runs/eval-{os.path.basename(whole) or 'model'}"
        if Path(whole) in (Path.cwd(), *Path.cwd().parents):  # Not into the model's own folder.
            folder = f"{whole}-eval"
        keys = [f"model.path={base or target}", f"run.dir={folder}", *overrides]
        return named_config(str(PRESET), keys, run_dir=run_dir), base and target, base is not None
    if base is not None:
        raise ConfigError(f"--base {base}: goes with a model, and {target} is a config; set model.path={base}")
    config = named_config(target, overrides, run_dir=run_dir)
    if run_dir is None:
        # Beside the run folder: a run's own eval.json compares all of its methods, and must not be overwritten.
        run = Path(config.run.dir)
        # `.` and `..` have no name of their own.
        config.run.dir = f"{run if run.name.strip('.') else os.path.abspath(run)}-eval"
    trained = str(path / "model") if path.is_dir() else None
    if trained and model is None and not Path(trained).is_dir():
        raise ConfigError(f"{target}: has no trained model; finish that run with --resume, or name one with --model")
    return config, model or trained, True
