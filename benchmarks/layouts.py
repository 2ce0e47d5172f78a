"""Writes the table of docs/clusters.md: the layout that the preset `auto` plans for each model size on each machine.

    python benchmarks/layouts.py

It needs no GPU and no download, since the planner reads only the models' shapes.
"""

import json
import re
import tempfile
from pathlib import Path

from raft_ray.auto.protection import choose_protection
from raft_ray.auto.recipe import choose_batches, choose_limits
from raft_ray.config import settings
from raft_ray.config.choices import Chooser
from raft_ray.config.scope import Scope
from raft_ray.data.answer_kinds import AnswerKind
from raft_ray.planning.memory import with_planned_sync
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.open_models import OPEN_MODELS
from raft_ray.planning.placement import choose_placement
from raft_ray.planning.workload import InputProfile, Lengths
from raft_ray.system.machine import GIB, Machine

PAGE = Path(__file__).parents[1] / "docs" / "clusters.md"

SHAPES = {model.name.rpartition("-")[2]: model.hf_config() for model in OPEN_MODELS}
SHAPES["30B MoE"] = SHAPES["8B"] | {
    "architectures": ["Qwen3MoeForCausalLM"],
    "model_type": "qwen3_moe",
    "num_hidden_layers": 48,
    "hidden_size": 2048,
    "intermediate_size": 6144,
    "num_key_value_heads": 4,
    "moe_intermediate_size": 768,
    "num_experts": 128,
    "num_experts_per_tok": 8,
}
# CUDA and Linux report a little less than the nominal sizes.
MACHINES = {
    "T4 (16)": Machine(15 * GIB, [int(14.6 * GIB)], has_bfloat16=False),
    "12 GB (32)": Machine(31 * GIB, [int(11.6 * GIB)]),
    "24 GB (32)": Machine(31 * GIB, [int(23.5 * GIB)]),
    "80 GB (256)": Machine(250 * GIB, [79 * GIB]),
    "2 × 24 GB (64)": Machine(62 * GIB, [int(23.5 * GIB)] * 2),
    "8 × 80 GB (1024)": Machine(1000 * GIB, [79 * GIB] * 8),
}


def write_shapes(root: Path) -> dict[str, str]:
    """Writes a folder with a config.json for each model size, and returns the folders by size."""
    for name, shape in SHAPES.items():
        (root / name).mkdir()
        (root / name / "config.json").write_text(json.dumps(shape))
    return {name: str(root / name) for name in SHAPES}


def plan_run(folder: str, machine: Machine, *keys: str, prompt: int = 100, scope: Scope = Scope.ALL) -> Chooser:
    """Returns the choices of `auto` for 1,000 rows of prose, whose prompts have up to `prompt` tokens."""
    chooser = Chooser(settings.load("auto", [f"model.path={folder}", "data.train=rows.jsonl", *keys]))
    size = model_size(chooser.config, folder)
    assert size.context is not None  # Every shape states one.
    lengths = Lengths(longest_prompt=prompt, longest_answer=200, usual_answer=100)
    profile = InputProfile(
        folder=folder,
        parameters=size.parameters,
        context=size.context,
        rows=1000,
        kind=AnswerKind.prose,
        is_refined=False,
        has_thinking=False,
        train=lengths,
        test=lengths,
        mlp_outputs=() if size.model_type == "qwen3_moe" else ("down_proj",),
        mlp_width=0 if size.model_type == "qwen3_moe" else size.mlp_width,
    )
    choose_protection(chooser, profile)
    choose_limits(chooser, profile)
    choose_placement(chooser, profile, machine, scope)
    choose_batches(chooser, profile)
    return chooser


def has_room(chooser: Chooser) -> bool:
    """Returns whether `auto` has found a layout that fits."""
    return not any(line.startswith("No layout") for line in chooser.lines)


def cell(folder: str, machine: Machine) -> str:
    """Returns the layout, the kind of training and the weight sync of a model on a machine."""
    chooser = plan_run(folder, machine)
    if not has_room(chooser):
        return "no room"
    config = with_planned_sync(chooser.config, folder, folder, machine)
    learner = config.learner
    if learner.num_gpus < 1:
        words = ["in turns" if config.plan.takes_turns else "together"]
    else:
        teachers = f" {config.teacher.actors}T" if config.plan.uses_teachers else ""
        words = [f"{learner.num_workers}L {config.rollout.actors}E{teachers}"]
    if learner.zero_stage == 3:
        words.append("ZeRO 3")
    if config.rollout.tensor_parallel > 1:
        words.append(f"{config.rollout.tensor_parallel} GPUs per engine")
    if learner.lora.rank:
        words.append("4-bit LoRA" if config.plan.trains_on_quantised else "LoRA")
    whole = config.sync.backend.removeprefix("object_")
    words.append("hot" if config.plan.swaps_adapters else "factors" if config.plan.sends_factors else whole)
    return ", ".join(words)


def table(folders: dict[str, str]) -> str:
    """Returns the Markdown table for the models in `folders`."""
    rows = [["GPUs (GB of RAM)", *folders], ["---"] * (len(folders) + 1)]
    rows += [[name, *(cell(folder, machine) for folder in folders.values())] for name, machine in MACHINES.items()]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def main() -> None:
    with tempfile.TemporaryDirectory() as root:
        text = table(write_shapes(Path(root)))
    PAGE.write_text(re.sub(r"\| GPUs \(GB of RAM\).*\n(\|.*\n)*", text, PAGE.read_text()))
    print(text)


if __name__ == "__main__":
    main()
