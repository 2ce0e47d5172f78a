"""`raft-ray export`: refined rows or an adapter, for other tools."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from raft_ray.cli.app import Overrides, command, existing_run, named_config, say
from raft_ray.compat.formats import named_format
from raft_ray.compat.notices import warn_once
from raft_ray.errors import ConfigError
from raft_ray.runs.folders import check_one_training, check_stays


@command("export")
def export_run(
    run: Annotated[
        Path,
        typer.Argument(metavar="RUN", callback=existing_run, help="The folder of a run that refined, or trained LoRA."),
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
    whole model. Both can be exported from a checkpoint during a run.
    A run on documents gives its questions with their passages, files and
    pages, as .jsonl, .xlsx or .parquet.

    [bold]Examples[/bold]
      raft-ray export runs/refined refined-hf
      raft-ray export runs/refined refined.jsonl
      raft-ray export runs/lora my-adapter --format adapter --step 100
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
    if step is not None or overrides:
        extra = " ".join(overrides or [f"--step {step}"])
        raise ConfigError(f"{extra}: refined rows have no steps or keys; leave it out, or add --format adapter")
    from raft_ray.documents.row_export import export_document_rows
    from raft_ray.documents.store import ROWS

    if (run / ROWS).exists() and form in (None, out.suffix[1:]):
        return say(f"exported {export_document_rows(run, out):,} rows", out)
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
