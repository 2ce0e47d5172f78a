"""`raft-ray compare`: several methods on the same data."""

from raft_ray import api
from raft_ray.cli.app import ConfigArgument, Overrides, Resume, RunDir, command, say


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
    say("comparison", api.compare(config, overrides, run_dir=run_dir, resume=resume).run_dir / "compare.html")
