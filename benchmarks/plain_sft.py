"""Trains plain SFT with the rows, order, steps and schedule of a finished run, and measures accuracy and drift.

    python benchmarks/plain_sft.py RUN [KEY=VALUE ...] --rates 1e-4 2.5e-4

It runs the learner's own step in one process, without Ray, vLLM and IFEval, so that a baseline at several rates is
cheap on a CPU. Answers are generated greedily by transformers and graded as the run's were. Drift is measured on the
base model's answers that the run has stored. Each rate prints one line of JSON.
"""

import argparse
import json
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from rich.progress import track

from actors.distill.optimizer import make_optimizer
from raft_ray import models
from raft_ray.config import Config, settings
from raft_ray.data import Row, read_table
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import RowOrder
from raft_ray.distill.step import learning_rate
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.evaluate.drift import DriftReference
from raft_ray.evaluate.grading import Grader, written_metric
from raft_ray.evaluate.subset import equal_parts
from raft_ray.matching.options import options_of
from raft_ray.models.prefix_tree import enable_prefix_trees, tree_depth


def fine_tune(config: Config, rate: float) -> Any:
    """Returns the model after cross-entropy training on the gold answers, in float32."""
    learner, folder = replace(config.learner, lr=rate), models.source(config.model)
    table, _ = encode(config, folder, read_table(config.data.train, config.data, split="train"))
    order = RowOrder(len(table), learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps)
    model = models.load_model(folder, config.model, torch.float32)
    enable_prefix_trees(model)
    student, optimizer = Student(model, temperature=1.0), make_optimizer(learner, model.parameters())
    for step in track(range(order.steps), f"SFT at {rate:g}", transient=True):
        rows = [table[sample.row] for sample in order.batch_of(step)]
        tokens, depth = learner.planned_tokens, tree_depth(model)
        for batch in make_micro_batches(
            rows, None, total=len(rows), tokens=tokens, share_prompt=False, tree_depth=depth
        ):
            student(batch)[0].backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), learner.grad_clip)
        optimizer.param_groups[0]["lr"] = learning_rate(learner, step, order.steps)
        optimizer.step()
        optimizer.zero_grad()
    return model.eval()


def accuracy(model: Any, config: Config, test: list[Row]) -> float:
    """Returns the share of the test questions that the model's greedy answers get right."""
    chat = models.load_chat(models.source(config.model), config.model)
    limit, responses = config.eval.domain_max_new_tokens, []
    for rows in equal_parts(test, config.eval.batch):
        prompts = {"input_ids": [chat.prompt(row.messages) for row in rows]}
        inputs: Any = chat.tokenizer.pad(prompts, padding_side="left", return_tensors="pt")
        ids = model.generate(**inputs, max_new_tokens=limit, do_sample=False, eos_token_id=chat.stop_ids)
        responses += chat.tokenizer.batch_decode(ids[:, inputs["input_ids"].shape[1] :], skip_special_tokens=True)
    grader = Grader(written_metric(config.eval, test), config.eval.entailment_model)
    return fmean(map(grader, responses, [row.answers for row in test], options_of(test), strict=False))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", type=Path)
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--rates", type=float, nargs="+", required=True)
    parser.add_argument("--drift-every", type=int, default=1, metavar="N", help="take drift on every Nth answer")
    parser.add_argument("--own", action="store_true", help="first print the accuracy of the run's own model")
    arguments = parser.parse_args()
    config = settings.for_method(settings.load(str(arguments.run), arguments.overrides), "sft")
    if config.data.test is None:
        parser.error("the run has no test questions; add data.test=FILE")
    test = [row for row in read_table(config.data.test, config.data, split="test") if not row.is_unanswerable]
    if arguments.own:
        own = models.load_model(str(arguments.run / "model"), config.model, torch.float32).eval()
        print(json.dumps({"model": str(arguments.run), "accuracy": accuracy(own, config, test)}), flush=True)
    base = models.load_model(models.source(config.model), config.model, torch.float32).eval()
    pairs = json.loads((arguments.run / "base_answers.json").read_text())[:: arguments.drift_every]
    reference = DriftReference(base, pairs, tokens=config.teacher.planned_tokens)
    for rate in arguments.rates:
        model = fine_tune(config, rate)
        result = {"lr": rate, "accuracy": accuracy(model, config, test), "drift": reference.compare(model).kl}
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
