"""Trains with TRL's `SFTTrainer` and a replayed KL, on the very examples that the steps of a finished run had.

    python benchmarks/peers/trl_replay.py RUN OUT [--steps N]

This is the trainer that a user would write in the place of raft-ray. It gets the run's written examples for free, and
has its precision, steps and rate. It trains all weights, with the cross-entropy on the teaching streams, and with
0.25 times the forward KL from a frozen copy on the stored replies of the others. No learned row rests. To save
padding, a step is sorted by length and read in groups of eight. `OUT` gets `metrics.jsonl` and the model.
"""

import argparse
import sys
from copy import deepcopy
from pathlib import Path
from typing import Any, NoReturn

sys.path.insert(0, str(Path(sys.prefix) / "peers"))

import torch
from datasets import Dataset
from rich.console import Console
from torch.nn.functional import cross_entropy, kl_div
from torch.nn.utils.rnn import pad_sequence
from transformers import AutoTokenizer
from trl import SFTConfig, SFTTrainer
from trl_sft import StepSeconds

from actors.runtime.progress import Bars
from actors.settle import settle
from actors.training_rows import encode_rows_and_texts
from raft_ray import models
from raft_ray.config import Config, Dtype, settings
from raft_ray.config.scope import Scope
from raft_ray.refine.schema import with_refined_answers
from raft_ray.synthesis.interface import Synthesis

GROUP = 8
Example = dict[str, Any]

REPLAY_WEIGHT = settings.load("replay").distill.rehearsal.weight


def no_writer(name: str) -> NoReturn:
    raise SystemExit("the run has not finished; its examples must all be written")


def steps_of(config: Config, run: Path) -> list[list[Example]]:
    """Returns the examples of each step, with their token ids."""
    plan = settle(config, Scope.ALL)
    rows = with_refined_answers(plan.train, run / "refined") if plan.config.refine.enabled else plan.train
    texts = Synthesis(plan.config, models.load_chat(plan.folder, config.model), plan.context, rows, no_writer)
    made = encode_rows_and_texts(plan, texts, Bars(Console(quiet=True)), run, run, "")
    steps = []
    for step in range(made.order.steps):
        batch = (made.encoded[made.encoded.wording(each.row, each.epoch)] for each in made.order.batch_of(step))
        steps.append(
            [
                {"ids": [*row.prompt, *(row.answer or row.response)], "start": len(row.prompt), "held": not row.answer}
                for row in batch
            ]
        )
    return steps


class ReplayTrainer(SFTTrainer):
    """Takes a whole step as one record."""

    reference: torch.nn.Module

    def compute_loss(self, model: Any, inputs: dict[str, Any], *arguments: Any, **options: Any) -> torch.Tensor:
        loss = torch.zeros((), device=model.device)
        for is_held, weight in ((False, 1.0), (True, REPLAY_WEIGHT)):
            examples = sorted((each for each in inputs["step"] if each["held"] is is_held), key=lambda x: len(x["ids"]))
            for first in range(0, len(examples), GROUP):
                loss = loss + weight / len(examples) * self._summed(model, examples[first : first + GROUP])
        return loss

    def _summed(self, model: Any, group: list[Example]) -> torch.Tensor:
        """Returns the sum over the examples of their mean loss per token. Logits are computed for the replies alone."""
        ids_BL = pad_sequence([torch.tensor(each["ids"]) for each in group], batch_first=True).to(model.device)
        starts_B, ends_B = ids_BL.new_tensor([[each["start"], len(each["ids"])] for each in group]).T
        places_L = torch.arange(1, ids_BL.shape[1], device=model.device)
        is_reply_BL = (places_L >= starts_B[:, None]) & (places_L < ends_B[:, None])
        weights_N = (is_reply_BL / (ends_B - starts_B)[:, None])[is_reply_BL]

        def logits(of: Any) -> torch.Tensor:
            hidden_BLD = of.base_model(ids_BL[:, :-1], use_cache=False).last_hidden_state
            return of.lm_head(hidden_BLD[is_reply_BL]).float() / getattr(of.config, "logits_scaling", 1)

        with self.accelerator.autocast():
            student_NV = logits(model)
            if not group[0]["held"]:
                return cross_entropy(student_NV, ids_BL[:, 1:][is_reply_BL], reduction="none") @ weights_N
            with torch.no_grad():
                teacher_NV = logits(self.reference).log_softmax(-1)
        return kl_div(student_NV.log_softmax(-1), teacher_NV, reduction="none", log_target=True).sum(-1) @ weights_N


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", type=Path)
    parser.add_argument("out", type=Path)
    parser.add_argument("--steps", type=int, help="train only this many of the run's first steps")
    options = parser.parse_args()
    config = settings.load(str(options.run), [f"run.dir={options.run}", "run.resume=true"])
    steps = steps_of(config, options.run)[: options.steps]
    folder = models.weights_folder(models.source(config.model), config.model)
    arguments = SFTConfig(
        output_dir=str(options.out),
        model_init_kwargs={"dtype": config.model.dtype.value},
        bf16=config.model.dtype is Dtype.bfloat16,
        use_cpu=not config.learner.num_gpus,
        max_steps=len(steps),
        per_device_train_batch_size=1,
        learning_rate=config.learner.lr,
        warmup_steps=config.learner.warmup_steps,
        optim="adamw_torch_fused",
        train_sampling_strategy="sequential",
        gradient_checkpointing=False,
        save_strategy="no",
        report_to="none",
        remove_unused_columns=False,
        dataset_kwargs={"skip_prepare_dataset": True},
    )
    trainer = ReplayTrainer(
        model=folder,
        args=arguments,
        train_dataset=Dataset.from_dict({"step": steps}),
        data_collator=lambda records: records[0],
        processing_class=AutoTokenizer.from_pretrained(folder),
        callbacks=[StepSeconds(options.out / "metrics.jsonl")],
    )
    trainer.reference = deepcopy(trainer.model).eval().requires_grad_(requires_grad=False)
    trainer.train()
    trainer.save_model(str(options.out / "model"))


if __name__ == "__main__":
    main()
