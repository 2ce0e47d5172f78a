"""`raft-ray eval`: measures a model."""

from typing import Annotated

import typer

from raft_ray import api
from raft_ray.api.evaluated_models import PRESET  # noqa: F401
from raft_ray.cli.app import Overrides, Resume, RunDir, command, say


@command("eval")
def evaluate(
    target: Annotated[
        str, typer.Argument(metavar="MODEL|CONFIG", help="Model, adapter or run folder, hub name, preset or YAML file.")
    ],
    overrides: Overrides = None,
    model: Annotated[
        str | None,
        typer.Option("--model", metavar="PATH", help="With a CONFIG: the model. Default: the run's, or model.path."),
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
    is), or a config with --model. To go on after an interruption, repeat the
    command with --resume.

    [bold]Examples[/bold]
      raft-ray eval ./my-model
      raft-ray eval ./my-model --base ./original data.test=test.jsonl
      raft-ray eval ./my-adapter --base HuggingFaceTB/SmolLM3-3B
      raft-ray eval runs/demo
      raft-ray eval demo --model ./my-model
      raft-ray eval runs/demo --resume
    """
    result = api.evaluate(target, overrides, model=model, base=base, run_dir=run_dir, resume=resume)
    say("results", result.run_dir / "eval.json")
