"""TRL's distillation trainer on the prompts, models and limits of a raft-ray config. `benchmarks/teachers.py` runs it.

    python benchmarks/peers/trl_distillation.py CONFIG.yaml

It takes the reverse KL over the whole vocabulary, and writes each step's seconds and generated tokens to `steps.json`
in the config's run folder.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(sys.prefix) / "peers"))


def main(file: str) -> None:
    import torch
    from datasets import Dataset
    from transformers import AutoModelForCausalLM, TrainerCallback
    from trl import DistillationConfig, DistillationTrainer

    from raft_ray import models
    from raft_ray.config import Dtype, settings
    from raft_ray.data import read_table

    config = settings.load(file)
    student, teacher = (
        models.weights_folder(str(path), config.model) for path in (config.model.path, config.teacher.path)
    )
    rows = read_table(config.data.train, config.data, split="train", prompts_alone=True)
    is_half, ends = config.model.dtype is Dtype.bfloat16, []

    class Clock(TrainerCallback):
        def on_step_end(self, *_: Any, **__: Any) -> None:
            ends.append(time.perf_counter())

    arguments = DistillationConfig(
        output_dir=config.run.dir,
        max_steps=config.learner.max_steps,
        per_device_train_batch_size=config.learner.global_batch_size,
        learning_rate=config.learner.lr,
        max_completion_length=config.rollout.max_new_tokens,
        beta=1.0,
        bf16=is_half,
        gradient_checkpointing=False,
        use_cpu=not torch.cuda.is_available(),
        save_strategy="no",
        report_to="none",
        logging_steps=1,
    )
    trainer = DistillationTrainer(
        model=AutoModelForCausalLM.from_pretrained(student, dtype=torch.float32),
        teacher_model=AutoModelForCausalLM.from_pretrained(teacher, dtype=torch.bfloat16 if is_half else torch.float32),
        args=arguments,
        train_dataset=Dataset.from_list([{"prompt": row.messages} for row in rows]),
        processing_class=models.load_tokenizer(student, config.model),
        callbacks=[Clock()],
    )
    ends.append(time.perf_counter())
    trainer.train()
    lengths = [line["completions/mean_length"] for line in trainer.state.log_history if "loss" in line]
    steps = [
        {"seconds": end - start, "tokens": length * config.learner.global_batch_size}
        for start, end, length in zip(ends, ends[1:], lengths, strict=False)
    ]
    Path(config.run.dir, "steps.json").write_text(json.dumps(steps))


if __name__ == "__main__":
    main(sys.argv[1])
