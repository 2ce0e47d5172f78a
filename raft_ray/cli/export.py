"""`raft-ray export`: rows, an adapter or a GGUF file, for other tools."""

import shlex
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from raft_ray.api.trained_runs import open_run
from raft_ray.cli.app import Overrides, command, existing_run, named_config, say
from raft_ray.compat.formats import named_format
from raft_ray.compat.notices import warn_once
from raft_ray.errors import ConfigError
from raft_ray.runs.folders import check_one_training, check_stays
from raft_ray.system.printable import printable


@command("export")
def export_run(
    run: Annotated[
        Path,
        typer.Argument(metavar="RUN", callback=existing_run, help="The folder of a run."),
    ],
    out: Annotated[Path, typer.Argument(metavar="OUT", help="The new file or folder.")],
    overrides: Overrides = None,
    form: Annotated[
        str | None,
        typer.Option("--format", metavar="FORMAT", help="hf, jsonl, parquet, adapter, merged or gguf; else by OUT."),
    ] = None,
    step: Annotated[
        int | None, typer.Option("--step", metavar="STEP", help="The adapter of this checkpoint.", show_default=False)
    ] = None,
) -> None:
    """Write a run's rows, LoRA adapter or model for other tools.

    Each row is a chat that ends with the fused answer. hf is a folder for
    datasets.load_from_disk; jsonl a file for TRL, axolotl or LLaMA-Factory.
    adapter is a folder for peft and vllm serve --lora-modules, merged the
    whole model. Both can be exported from a checkpoint during a run.
    gguf is a folder with the model for llama.cpp and a Modelfile for Ollama.
    A name that ends with .xlsx gives all that the run trains, for correction.
    A run on documents gives its questions with their passages, files and
    pages, as .jsonl, .xlsx or .parquet.

    [bold]Examples[/bold]
      raft-ray export runs/refined refined-hf
      raft-ray export runs/refined refined.jsonl
      raft-ray export runs/lora my-adapter --format adapter --step 100
      raft-ray export runs/mine examples.xlsx
      raft-ray export runs/mine mine-gguf --format gguf
    """
    named_format(run)
    check_stays(out, f"OUT={out}")
    if form in ("adapter", "merged"):
        if not (run / "config.yaml").is_file():
            raise ConfigError(f"{run}: no config.yaml there; name the folder of a run that trained")
        check_one_training(run)
        from actors.distill.adapter_export import export_adapter

        say(export_adapter(named_config(str(run), overrides), out, merged=form == "merged", step=step), out)
        return
    if form == "gguf" or (form is None and out.suffix.lower() == ".gguf"):
        if step is not None:
            raise ConfigError(f"--step {step}: only the finished model is exported as GGUF; leave it out")
        return _export_gguf(run, out, overrides or [])
    if step is not None or overrides:
        extra = " ".join(overrides or [f"--step {step}"])
        raise ConfigError(f"{extra}: refined rows have no steps or keys; leave it out, or add --format adapter")
    from raft_ray.documents.row_export import export_document_rows
    from raft_ray.documents.store import ROWS

    if (run / ROWS).exists() and form in (None, out.suffix[1:]):
        return say(f"exported {export_document_rows(run, out):,} rows", out)
    if out.suffix.lower() == ".xlsx" and form in (None, "xlsx"):
        return _export_examples(run, out)
    from raft_ray.refine.export import FORMATS
    from raft_ray.refine.export import export as export_rows
    from raft_ray.refine.schema import part_files

    ending = out.suffix[1:] if out.suffix[1:] in FORMATS else "hf"
    # A folder may be called `qwen3-0.6b` or `rows.v2`.
    if form is None and out.suffix[1:].isalpha() and out.suffix[1:] != ending:
        warn_once(
            f"{out}: is written as a folder for datasets.load_from_disk; for a file, end it with .jsonl or .parquet"
        )
    count = export_rows(run if part_files(run) else run / "refined", form or ending, out)
    say(f"exported {count:,} rows", out)


def _export_examples(run: Path, out: Path) -> None:
    check_one_training(run)
    from raft_ray.review.example_workbook import export_examples

    sheets = ", ".join(f"{name} ({count:,})" for name, count in export_examples(run, out).items())
    say(f"exported the sheets {sheets}", out)
    print(printable(f"Train on it: raft-ray run auto {shlex.quote(f'data.train={out}')} --run-dir NEW_FOLDER"))


def _export_gguf(run: Path, out: Path, overrides: list[str]) -> None:
    trained = open_run(run, overrides)
    from raft_ray.serving.gguf_export import export_gguf

    with Console(stderr=True).status("llama.cpp is converting the model"):
        modelfile = export_gguf(trained, trained.system_prompt(overrides), out)
    say("exported the model", out)
    print(printable(f"Add it to Ollama: {shlex.join(['ollama', 'create', 'NAME', '-f', str(modelfile)])}"))
