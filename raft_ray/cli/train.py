"""`raft-ray train`: stage 2."""

from raft_ray import api
from raft_ray.cli.app import ConfigArgument, Overrides, Resume, RunDir, command, say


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
    say("model", api.train(config, overrides, run_dir=run_dir, resume=resume).run_dir / "model")
