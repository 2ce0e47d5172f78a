"""What one GPU makes of the method's own parts, without Ray, vLLM or DeepSpeed: a few minutes on one of 80 GB or more.

    python benchmarks/gpu.py [--tiny] [--tokens 4096] [--length 512] [--steps 5] [--out FOLDER]

Compares the losses of the GPU with the CPU's. Then, on a model of 3B parameters with random weights in bfloat16, takes
training steps (all weights, LoRA of rank 16, and with optimizers, offload and kernels of section `learner`), scores as
the teacher does (alone, and with an adapter that is switched off), moves all that a learner holds to host memory and
back, and packs and checksums the weights. At last `engines.py` beside it tries the same keys in DeepSpeed. The share of
the GPU's peak counts 6·N FLOPs per token with all weights and 4·N with LoRA, of N parameters, which leaves out
attention, the losses and what checkpointing computes again. `--tiny` does all of it on a tiny shape, on the CPU if need
be, and says what is left out there. Prints a table and writes `benchmark-gpu.json`.
"""

import argparse
import gc
import json
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from rich.console import Console
from rich.table import Table
from torch import Tensor
from transformers import AutoModelForCausalLM, Qwen2Config

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parent))

from samples import make_samples

from actors.distill.learner_turns import park, restore
from actors.distill.optimizer import make_optimizer
from actors.engine.weights import Checksum, full_tensors, host_parts
from raft_ray.config import Config, LearnerConfig, LoraConfig, Offload, Optimizer
from raft_ray.config.conflicts import conflicts
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.device_losses import compare_losses, wrong_losses
from raft_ray.distill.step import train_step
from raft_ray.distill.student import MicroBatch, Student, make_micro_batches
from raft_ray.distill.teacher import score
from raft_ray.models.adapters import adapted_layers, add_adapter
from raft_ray.models.fused_layers import fuse_layers
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.planning.live_memory import HostTensors, training_bytes

SHAPES = {
    "3b": {"hidden_size": 2048, "intermediate_size": 11008, "num_hidden_layers": 36, "vocab_size": 151936},
    "tiny": {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "vocab_size": 512},
}
PEAKS = {"H200": 989e12, "H100": 989e12, "A100": 312e12, "L40S": 362e12, "A10G": 70e12}
"""Dense bfloat16 FLOPs per second, by a part of the GPU's name."""
KEPT = 512
DTYPE = torch.bfloat16
LORA = LoraConfig(rank=16)


LEARNERS = {
    "full": LearnerConfig(),
    "lora": LearnerConfig(lora=LORA),
    "full_8bit": LearnerConfig(optimizer=Optimizer.adamw_8bit),
    "full_paged": LearnerConfig(optimizer=Optimizer.paged),
    "lora_liger": LearnerConfig(lora=LORA, liger=True),
    "lora_checkpointing": LearnerConfig(lora=LORA, gradient_checkpointing=True),
    "lora_offload": LearnerConfig(lora=LORA, gradient_checkpointing=True, offload=[Offload.activations]),
}
"""Each takes training steps by itself."""
STATES = {Optimizer.adamw: 2 * DTYPE.itemsize, Optimizer.adamw_8bit: 2, Optimizer.paged: 0}
"""Bytes on the GPU per trained parameter, of `DTYPE`."""


class Trainer:
    """One process in the place of a DeepSpeed engine, with its three calls: AdamW on the weights as they are."""

    def __init__(self, student: Student, learner: LearnerConfig) -> None:
        self.module = student
        self.optimizer = make_optimizer(replace(learner, lr=1e-5), student.parameters())

    def __call__(self, batch: MicroBatch) -> Tensor:
        losses: Tensor = self.module(batch)
        return losses

    def backward(self, loss: Tensor) -> None:
        loss.backward()

    def step(self) -> None:
        self.optimizer.step()
        self.optimizer.zero_grad(set_to_none=True)


def make_model(shape: dict[str, int], device: torch.device, lora: LoraConfig | None) -> Any:
    """The shape with random weights, or on the meta device without any; with an adapter if asked for."""
    heads = 16 if shape["hidden_size"] > 1000 else 4
    keys: dict[str, Any] = {**shape, "num_attention_heads": heads, "num_key_value_heads": 2}
    config = Qwen2Config(**keys, tie_word_embeddings=True)
    with torch.device(device):
        torch.manual_seed(0)
        model = AutoModelForCausalLM.from_config(config, dtype=DTYPE)
    if lora is not None:
        add_adapter(model, lora, seed=0)
    return model.to(DTYPE)


def timed(work: Callable[[], object], device: torch.device, times: int) -> float:
    """Seconds of one call, after two that warm up."""
    for _ in range(2):
        work()
    _wait(device)
    start = time.perf_counter()
    for _ in range(times):
        work()
    _wait(device)
    return (time.perf_counter() - start) / times


def _wait(device: torch.device) -> None:
    if device.type == "cuda":
        torch.cuda.synchronize()


def train(
    shape: dict[str, int], device: torch.device, learner: LearnerConfig, tokens: int, length: int, steps: int
) -> dict[str, Any]:
    """Training steps of one micro-batch of rows of `length` tokens, half answer and half response beside a prompt of
    eight: speed, and the highest memory beside the plan's."""
    number, half = max(1, tokens // length), (length - 8) // 2
    rows, samples = make_samples(
        number, prompt=8, answer=half, response=half, vocabulary=shape["vocab_size"], kept=KEPT
    )
    lora = learner.lora if learner.lora.rank else None

    def made(place: torch.device) -> Any:
        model = make_model(shape, place, lora)
        if learner.gradient_checkpointing:
            model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
        return model.train()

    model = made(device)
    if learner.liger:
        fuse_layers(model, device)
    offloads = Offload.activations in learner.offload
    (batch,) = make_micro_batches(rows, samples, total=len(rows), tokens=10**9, share_prompt=True)
    batch, count = batch.to(device), batch.input_ids.numel()
    trainer = Trainer(Student(model, 1.5, offloads=offloads), learner)
    if device.type == "cuda":
        torch.cuda.reset_peak_memory_stats()

    def step() -> None:
        losses = train_step(trainer, [batch], balancer=EmaBalancer(), ranks=1, keep_graph=True, reduce=list)
        assert np.isfinite(losses.loss)

    seconds = timed(step, device, steps)
    peak = torch.cuda.max_memory_allocated() if device.type == "cuda" else None
    left = 0

    def move() -> None:
        nonlocal left
        parked = park(trainer)
        left = torch.cuda.memory_allocated() if device.type == "cuda" else 0
        restore(parked)

    moved = timed(move, device, 1)
    step()  # goes on as before
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    total = sum(parameter.numel() for parameter in model.parameters())
    states = STATES[learner.optimizer] * sum(parameter.numel() for parameter in trained)
    held = sum(parameter.nbytes for parameter in model.parameters()) + states
    host = HostTensors() if offloads else None
    passes = training_bytes(
        made(torch.device("meta")), count, length=batch.input_ids.shape[1], top_k=KEPT, shared=True, host=host
    )
    flops = (4 if lora else 6) * total * count / seconds
    return {
        "parameters": total,
        "trained": sum(parameter.numel() for parameter in trained),
        "tokens": count,
        "tokens_per_second": count / seconds,
        "flops_per_second": flops,
        "of_peak": flops / most if (most := _peak(device)) else None,
        "peak_bytes": peak,
        "to_host_and_back_seconds": moved,
        "left_bytes": left,
        "planned_bytes": held + passes,
    }


def _peak(device: torch.device) -> float | None:
    name = torch.cuda.get_device_name() if device.type == "cuda" else ""
    return next((peak for part, peak in PEAKS.items() if part in name), None)


def teach(
    shape: dict[str, int], device: torch.device, lora: LoraConfig, tokens: int, length: int, steps: int
) -> dict[str, float]:
    """Tokens per second that a teacher scores: a model of its own, and the student's with its adapter switched off."""
    random, vocabulary = np.random.default_rng(0), shape["vocab_size"]
    count = max(1, tokens // length)
    prompts = [random.integers(3, vocabulary, 8).tolist() for _ in range(count)]
    responses = [random.integers(3, vocabulary, length - 8).astype(np.int32) for _ in range(count)]
    found = {}
    for name in ("own", "adapter_off"):
        model = make_model(shape, device, lora if name == "adapter_off" else None).eval()
        for layer in adapted_layers(model).values():
            layer.enable_adapters(False)

        def work(model: Any = model) -> None:
            score(model, prompts, responses, top_k=KEPT, tokens=tokens)

        found[name] = count * length / timed(work, device, steps)
        del model, work
        _free(device)
    return found


def pack(shape: dict[str, int], device: torch.device) -> dict[str, float]:
    """Seconds to checksum the weights where they are, and to pack them for the object store."""
    model = make_model(shape, device, None)

    def check() -> int:
        checksum = Checksum()
        for _ in checksum.over(full_tensors(model, 0)):
            pass
        return checksum.value()

    checked = timed(check, device, 3)
    start = time.perf_counter()
    nbytes = sum(part.nbytes for part in host_parts(full_tensors(model, 0), PACKED_BYTES))
    seconds = time.perf_counter() - start
    return {"bytes": nbytes, "checksum_seconds": checked, "pack_seconds": seconds}


def _free(device: torch.device) -> None:
    gc.collect()
    if device.type == "cuda":
        torch.cuda.empty_cache()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tiny", action="store_true")
    for name, default in (("tokens", 4096), ("length", 512), ("steps", 5)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--out", type=Path, default=Path())
    arguments = parser.parse_args()
    if not arguments.tiny and not torch.cuda.is_available():
        sys.exit("there is no GPU here; --tiny runs on the CPU")
    device = torch.device("cuda" if torch.cuda.is_available() else "cpu")
    shape = SHAPES["tiny" if arguments.tiny else "3b"]
    tokens, length, steps = arguments.tokens, arguments.length, arguments.steps
    if arguments.tiny:
        tokens, length, steps = min(tokens, 256), min(length, 64), 1
    found: dict[str, Any] = {
        "device": torch.cuda.get_device_name() if device.type == "cuda" else "cpu",
        "torch": torch.__version__,
        "losses": compare_losses(device, shape["vocab_size"]),
    }
    for name, learner in LEARNERS.items():
        refused = next(conflicts(Config(learner=replace(learner, num_gpus=float(device.type == "cuda")))), None)
        found[name] = f"left out: {refused}" if refused else train(shape, device, learner, tokens, length, steps)
        _free(device)
    found["teacher"] = teach(shape, device, LORA, tokens, length, steps)
    found["weights"] = pack(shape, device)
    _free(device)
    command = [sys.executable, str(Path(__file__).with_name("engines.py"))]
    found["engines"] = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.splitlines()[-1])
    (arguments.out / "benchmark-gpu.json").write_text(json.dumps(found, indent=1))
    table = Table("measured", "value")
    for name, value in _flat(found):
        table.add_row(name, f"{value:,.4g}" if isinstance(value, float) else str(value))
    Console(width=100).print(table)
    if wrong := wrong_losses(found["losses"]):
        sys.exit(f"losses differ between the CPU and {found['device']}: {', '.join(wrong)}")


def _flat(values: dict[str, Any], prefix: str = "") -> list[tuple[str, Any]]:
    found: list[tuple[str, Any]] = []
    for name, value in values.items():
        found += _flat(value, f"{prefix}{name}.") if isinstance(value, dict) else [(prefix + name, value)]
    return found


if __name__ == "__main__":
    main()
