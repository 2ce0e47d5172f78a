"""Trains RAFT's stage 2 with TRL's SDFT trainer, to which it adds the cross-entropy and the EMA balance.

    python benchmarks/peers/trl_raft.py CONFIG.yaml

It reads a raft-ray config, takes the rows in raft-ray's order, and writes `metrics.jsonl` and the model to the run
folder. `benchmarks/speed.py` runs it. The settings are TRL's fastest: no gradient checkpointing, fused AdamW, no
importance weights, and cross-entropy logits for the answers only. On a CPU it samples with transformers.
"""

import argparse
import json
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(sys.prefix) / "peers"))

import torch
from datasets import Dataset
from transformers import AutoTokenizer, TrainerCallback
from trl.experimental.sdft import SDFTConfig, SDFTTrainer

from raft_ray import models
from raft_ray.config import Config, Dtype, settings
from raft_ray.data import read_table
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.order import RowOrder
from raft_ray.models.prompts import load_teacher_template


class StepLog(TrainerCallback):
    """Writes each step's seconds and response lengths under the names that raft-ray gives them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.lengths: list[int] = []
        self.spent: defaultdict[str, float] = defaultdict(float)

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        start = time.perf_counter()
        yield
        self.spent[name] += time.perf_counter() - start

    def on_step_begin(self, *_: Any, **__: Any) -> None:
        self.spent.clear()
        self.start = time.perf_counter()

    def on_step_end(self, *_: Any, **__: Any) -> None:
        total, spent = time.perf_counter() - self.start, self.spent
        seconds = {
            "rollout": spent["rollout"],
            "teacher": spent["teacher"],
            "forward_backward": spent["gradients"] - spent["rollout"] - spent["teacher"],
            "optimizer": total - spent["gradients"],
            "total": total,
        }
        rows = len(self.lengths)
        with self.path.open("a") as file:
            print(
                json.dumps({"seconds": seconds, "rows": rows, "response_length": sum(self.lengths) / rows}), file=file
            )


class RaftTrainer(SDFTTrainer):
    """Minimises `cross-entropy + λ T² KL`."""

    def __init__(self, config: Config, **options: Any) -> None:
        self.step_log = StepLog(Path(config.run.dir, "metrics.jsonl"))
        self.balancer = EmaBalancer(config.distill.ema_beta)
        self.chat = models.load_chat(models.source(config.model), config.model)
        super().__init__(callbacks=[self.step_log], **options)

    def training_step(self, model: Any, inputs: list[dict[str, Any]], num_items_in_batch: Any) -> Any:
        self.rows = inputs
        with self.step_log.timed("gradients"):
            return super().training_step(model, inputs, num_items_in_batch)

    def _generate(self, prompt_ids: list[list[int]]) -> Any:
        with self.step_log.timed("rollout"):
            prompts, responses = super()._generate(prompt_ids)
        self.step_log.lengths = list(map(len, responses))
        return prompts, responses

    def _forward_logits(self, *arguments: Any, **options: Any) -> Any:
        with self.step_log.timed("student" if torch.is_grad_enabled() else "teacher"):
            return super()._forward_logits(*arguments, **options)

    def compute_loss(self, model: Any, inputs: Any, **options: Any) -> Any:
        kl = super().compute_loss(model, inputs, **options) * self.args.temperature**2
        answers = [self.chat.turn(row["prompt"], row["privileged_context"]) for row in self.rows]
        ids = [self.chat.prompt(row["prompt"]) + answer[:-1] for row, answer in zip(self.rows, answers, strict=True)]
        padded = self.processing_class.pad({"input_ids": ids}, return_tensors="pt").to(kl.device)
        logits = model(**padded, logits_to_keep=max(map(len, answers)), use_cache=False).logits
        losses = [
            torch.nn.functional.cross_entropy(own[-len(answer) :].float(), torch.tensor(answer, device=kl.device))
            for own, answer in zip(logits, answers, strict=True)
        ]
        cross_entropy = torch.stack(losses).mean()
        return cross_entropy + self.balancer.update(cross_entropy.item(), kl.item()) * kl


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("config")
    config = settings.load(parser.parse_args().config, [])
    learner, table = config.learner, list(read_table(config.data.train, config.data, split="train"))
    order = RowOrder(len(table), learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps)
    rows = [table[sample.row] for step in range(order.steps) for sample in order.batch_of(step)]
    folder = models.weights_folder(models.source(config.model), config.model)
    template = load_teacher_template(config.teacher)
    arguments = SDFTConfig(
        output_dir=config.run.dir,
        model_init_kwargs={"dtype": "float32"},
        bf16=config.model.dtype is Dtype.bfloat16,
        use_cpu=not learner.num_gpus,
        max_steps=order.steps,
        per_device_train_batch_size=learner.global_batch_size,
        shuffle_dataset=False,
        learning_rate=learner.lr,
        lr_scheduler_type="constant",
        weight_decay=learner.weight_decay,
        optim="adamw_torch_fused",
        gradient_checkpointing=False,
        num_generations=1,
        max_prompt_length=config.data.max_prompt,
        max_completion_length=config.rollout.max_new_tokens,
        generation_kwargs={"temperature": config.rollout.temperature},
        temperature=config.distill.temperature,
        distillation_topk=config.distill.top_k,
        distillation_alpha=0.0,
        distillation_is_clip=None,
        teacher_prompt_template=template.replace("{answer}", "{privileged_context}"),
        save_strategy="no",
        report_to="none",
    )
    trainer = RaftTrainer(
        config,
        model=folder,
        args=arguments,
        train_dataset=Dataset.from_list([{"prompt": row.messages, "privileged_context": row.answer} for row in rows]),
        processing_class=AutoTokenizer.from_pretrained(folder, padding_side="left"),
    )
    trainer.train()
    trainer.save_model(str(Path(config.run.dir, "model")))


if __name__ == "__main__":
    main()
