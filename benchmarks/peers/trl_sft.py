"""Trains with TRL's plain `SFTTrainer` on the rows, batch size, steps and learning rate of a raft-ray config.

    python benchmarks/peers/trl_sft.py CONFIG.yaml [--lora]

It writes `metrics.jsonl` and the model to the run folder. `benchmarks/default_command.py` runs it. Gradient
checkpointing is off and AdamW is fused, which are TRL's fastest settings. `--lora` takes lean settings instead: an
adapter of rank 16 on weights in the config's precision, with gradient checkpointing. It trains for two epochs, which
is enough to reach its peak memory.
"""

import argparse
import json
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(sys.prefix) / "peers"))

from datasets import Dataset
from peft import LoraConfig
from transformers import AutoTokenizer, TrainerCallback
from trl import SFTConfig, SFTTrainer

from raft_ray import models
from raft_ray.config import Dtype, settings
from raft_ray.data import read_table
from raft_ray.distill.order import RowOrder


class StepSeconds(TrainerCallback):
    """Appends each step's seconds to a file, under the name that raft-ray gives them."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def on_step_begin(self, *arguments: Any, **options: Any) -> None:
        self.start = time.perf_counter()

    def on_step_end(self, *arguments: Any, **options: Any) -> None:
        with self.path.open("a") as file:
            print(json.dumps({"seconds": {"total": time.perf_counter() - self.start}}), file=file)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("config")
    parser.add_argument("--lora", action="store_true")
    options = parser.parse_args()
    config = settings.load(options.config, ["learner.epochs=2"] if options.lora else [])
    learner, table = config.learner, list(read_table(config.data.train, config.data, split="train"))
    order = RowOrder(len(table), learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps)
    # All epochs are one data set, so that no step at the end of an epoch is short.
    rows = [table[sample.row] for step in range(order.steps) for sample in order.batch_of(step)]
    records = [{"prompt": row.messages, "completion": [{"role": "assistant", "content": row.answer}]} for row in rows]
    folder = models.weights_folder(models.source(config.model), config.model)
    arguments = SFTConfig(
        output_dir=config.run.dir,
        model_init_kwargs={"dtype": config.model.dtype.value if options.lora else "float32"},
        bf16=config.model.dtype is Dtype.bfloat16,
        use_cpu=not learner.num_gpus,
        max_steps=order.steps,
        per_device_train_batch_size=learner.global_batch_size,
        learning_rate=learner.lr,
        warmup_steps=learner.warmup_steps,
        optim="adamw_torch_fused",
        gradient_checkpointing=options.lora,
        save_strategy="no",
        report_to="none",
    )
    trainer = SFTTrainer(
        model=folder,
        args=arguments,
        peft_config=LoraConfig(r=16, target_modules="all-linear", task_type="CAUSAL_LM") if options.lora else None,
        train_dataset=Dataset.from_list(records),
        processing_class=AutoTokenizer.from_pretrained(folder),
        callbacks=[StepSeconds(Path(config.run.dir, "metrics.jsonl"))],
    )
    trainer.train()
    trainer.save_model(str(Path(config.run.dir, "model")))


if __name__ == "__main__":
    main()
