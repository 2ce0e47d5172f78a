"""Measures how the cost of one chat grows with its turns, on the default model in float32.

    python benchmarks/chat_turns.py [--turns 10 100]

The learner's pass is that of the cross-entropy on every turn. Its memory is what the graph keeps for the backward pass.
"""

import argparse
import pickle
import tempfile
import time
from pathlib import Path

import torch
from rich.console import Console
from rich.table import Table

from raft_ray import models
from raft_ray.config import Config
from raft_ray.data import read_table
from raft_ray.distill.encoding import encode
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.models.prefix_tree import enable_prefix_trees, tree_depth
from raft_ray.storage.json_files import write_lines


def measure(student: Student, config: Config, turns: int, file: Path) -> dict[str, float]:
    """Returns the figures of a chat with so many replies."""
    said = [("user", "Where is crate {}?"), ("assistant", "On shelf {}.")]
    chat = [{"role": role, "content": text.format(turn)} for turn in range(turns) for role, text in said]
    write_lines(file, [{"messages": chat}])
    start = time.perf_counter()
    table, _ = encode(config, models.source(config.model), read_table(str(file), config.data, split="train"))
    encoded = time.perf_counter()

    rows, tokens, depth = list(table.values()), config.learner.planned_tokens, tree_depth(student.model)
    batches = make_micro_batches(rows, None, total=turns, tokens=tokens, share_prompt=True, tree_depth=depth)
    weights = {parameter.data_ptr() for parameter in student.parameters()}
    kept: dict[int, int] = {}

    def keep(tensor: torch.Tensor) -> torch.Tensor:
        kept[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    for batch in batches:
        with torch.autograd.graph.saved_tensors_hooks(keep, lambda tensor: tensor):
            student(batch)[0].backward()
    return {
        "tokens of the chat": len(rows[-1].prompt) + len(rows[-1].answer),
        "tokens of its examples, each by itself": sum(len(row.prompt) + len(row.answer) for row in rows),
        "tokens that the learner reads": sum(batch.input_ids.numel() for batch in batches),
        "learner, s": time.perf_counter() - encoded,
        "learner's graphs, MiB": sum(size for address, size in kept.items() if address not in weights) / 2**20,
        "reading and tokenizing, s": encoded - start,
        "token ids, KiB": len(pickle.dumps(table)) / 2**10,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, nargs=2, default=[10, 100])
    turns, config = parser.parse_args().turns, Config()
    model = models.load_model(models.source(config.model), config.model, torch.float32)
    enable_prefix_trees(model)
    with tempfile.TemporaryDirectory() as folder:
        # The first chat warms up.
        _, short, long = (
            measure(Student(model, 1.0), config, each, Path(folder, "chat.jsonl")) for each in (1, *turns)
        )
    table = Table("", *(f"{each} turns" for each in turns), "ratio")
    for name in short:
        table.add_row(name, f"{short[name]:,.1f}", f"{long[name]:,.1f}", f"{long[name] / short[name]:.1f}")
    Console(width=120).print(table)


if __name__ == "__main__":
    main()
