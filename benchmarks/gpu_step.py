"""Times the learner's step and the teacher's pass on one GPU against plain transformers, without Ray or vLLM.

    python benchmarks/gpu_step.py [--tiny] [--models FOLDER] [--out FOLDER] [CASE ...]

The models have real shapes and random weights in bfloat16, and the rows are random tokens (`step_shapes.py`). The sides
of each case are measured in turn on the same steps, and a time is the median after the warm-up. The plain side trains
float32 weights under autocast, or an adapter in bfloat16, with fused AdamW and a constant λ (`plain_step.py`).

The gradient that Adam receives in a first step is compared with that of transformers in float32. The plain side's own
difference shows how much of it is rounding. All cases take about five minutes, and their sizes are for a GPU of 140 GB.
`--tiny` runs on a CPU. It prints a table and writes `gpu-step.json`.
"""

import argparse
import gc
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Any

import numpy as np
import torch
from rich.console import Console
from rich.table import Table
from torch import Tensor
from tqdm import tqdm
from transformers import AutoModelForCausalLM

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parent))

import plain_step
from step_shapes import SHAPES, StreamRows, make_step, write_model

from actors.distill.ranks import Ranks
from actors.distill.step_runner import StepRunner
from actors.distill.student_engine import make_engine
from raft_ray.config import Config, plan_training, settings
from raft_ray.distill.balancers import Balancer, make_balancer
from raft_ray.distill.pass_sizes import scoring_tokens
from raft_ray.distill.student import as_trained
from raft_ray.distill.teacher import load_teacher, score
from raft_ray.models.damped_adapter import Bases, damped_inputs, set_bases
from raft_ray.planning.model_sizes import student
from raft_ray.system.machine import GIB

Gradients = list[Tensor]


@dataclass(frozen=True)
class Case:
    """A model, a shape of step and the keys of the training."""

    model: str
    shape: str
    plain_rows: int
    """The rows of a plain micro-batch: the fastest number that fits."""
    keys: tuple[str, ...] = ()
    warm: int = 2
    timed: int = 6
    compares_gradients: bool = True


CASES = {
    "paper": Case("3b", "paper", plain_rows=8),
    "long": Case("3b", "long", plain_rows=2, timed=3, compares_gradients=False),
    "facts": Case("3b", "facts", 16, ("distill.damping.rank=1024", "distill.rehearsal.rows=1"), warm=4, timed=15),
    "lora": Case("8b", "paper", plain_rows=8, keys=("learner.lora.rank=16",)),
    "teacher": Case("3b", "paper", plain_rows=16),
}


class Bench:
    """Measures the sides of one case."""

    def __init__(self, case: Case, models: Path, *, tiny: bool) -> None:
        self.case, self.device = case, torch.device("cuda" if torch.cuda.is_available() else "cpu")
        self.folder = models / ("tiny" if tiny else case.model)
        write_model(self.folder.name, self.folder, self.device)
        keys = [f"model.path={self.folder}", "model.dtype=bfloat16", "model.context=2560", "learner.zero_stage=0"]
        keys += [f"{role}.num_gpus={int(self.device.type == 'cuda')}" for role in ("learner", "teacher")]
        keys += ["learner.grad_clip=1", *case.keys]
        if tiny:
            keys += ["distill.top_k=32", *(["distill.damping.rank=16"] if "damping" in str(case.keys) else [])]
        self.config: Config = settings.load("raft", keys)
        vocabulary = json.loads((self.folder / "config.json").read_text())["vocab_size"]
        self.warm = 1 if tiny else case.warm
        seeds = range(self.warm + (1 if tiny else case.timed))
        shrink = 20 if tiny else 1
        self.steps = [make_step(case.shape, seed, vocabulary, self.config.distill.top_k, shrink) for seed in seeds]

    def learner(self) -> tuple[dict[str, Any], Gradients]:
        """Times the product's step. Also returns the gradient of a first step with a λ of 1, before it is clipped."""
        notices: list[str] = []
        plan = plan_training(self.config, [each.stream for each in SHAPES[self.case.shape]])
        engine = make_engine(plan, str(self.folder), bases=self._bases(), notify=notices.append)
        runner = StepRunner(
            engine,
            plan,
            str(self.folder),
            share_prompt=True,
            ranks=Ranks(1, self.device),
            notify=notices.append,
        )
        gradients: Gradients = []

        def step(balancer: Balancer, parts: list[StreamRows], on_gradients: Callable[[], None] = lambda: None) -> None:
            rows = [
                (row, part.samples[at] if part.samples else None) for part in parts for at, row in enumerate(part.rows)
            ]
            runner.step(rows, balancer, on_gradients=on_gradients)

        if self.case.compares_gradients:
            step(Balancer(1.0), self.steps[0], lambda: gradients.extend(_on_host(engine.optimizer.masters)))
        found = self._time(partial(step, make_balancer(plan.objective)))
        engine.destroy()
        return found | {"plan": runner.passes and runner.passes._asdict(), "notices": notices}, gradients

    def plain(
        self, losses: Callable[..., Iterator[Tensor]], *, exact: bool = False
    ) -> tuple[dict[str, Any], Gradients]:
        """Times a plain loop, and returns its first gradient too. With `exact` it only takes that, in float32."""
        is_mixed = not (exact or self.config.plan.trains_adapter)
        model = self._plain_model()
        if exact or is_mixed:
            model.float()
        if losses is plain_step.packed_losses:
            plain_step.pack_rows(model)
        trained = [each for each in model.parameters() if each.requires_grad]
        optimizer = torch.optim.AdamW(trained, lr=self.config.learner.lr, fused=True)
        size = 2 if exact else 16 if losses is plain_step.packed_losses else self.case.plain_rows

        def backward(parts: list[StreamRows]) -> None:
            for part in parts:
                for rows in batched(range(len(part.rows)), size, strict=False):
                    computed = losses(model, part, rows)
                    while True:
                        with torch.autocast(self.device.type, torch.bfloat16, enabled=is_mixed):
                            loss = next(computed, None)
                        if loss is None:
                            break
                        loss.backward()

        def step(parts: list[StreamRows]) -> None:
            backward(parts)
            torch.nn.utils.clip_grad_norm_(trained, self.config.learner.grad_clip)
            optimizer.step()
            optimizer.zero_grad()

        gradients: Gradients = []
        if self.case.compares_gradients and losses is plain_step.padded_losses:
            backward(self.steps[0])
            gradients = _on_host(trained)
            optimizer.zero_grad()
        return {} if exact else self._time(step), gradients

    def teacher(self) -> dict[str, Any]:
        """Times the product's teacher."""
        model = load_teacher(self.config.plan, str(self.folder), on_gpu=self.device.type == "cuda")

        def work(parts: list[StreamRows]) -> None:
            prompts = [row.teacher_prompt for row in parts[0].rows]
            responses = [sample.trajectory.token_ids for sample in parts[0].samples]
            tokens = scoring_tokens(self.config.teacher, model)
            score(model, prompts, responses, top_k=self.config.distill.top_k, tokens=tokens)

        return self._time(work)

    def plain_teacher(self) -> dict[str, Any]:
        """Times a teacher in plain transformers."""
        model = self._loaded().eval()
        rows, kept = range(self.case.plain_rows), self.config.distill.top_k
        return self._time(lambda parts: plain_step.teacher_pass(model, parts[0], rows, kept))

    def _loaded(self) -> Any:
        torch.backends.cuda.enable_cudnn_sdp(False)  # It plans anew for each shape.
        return AutoModelForCausalLM.from_pretrained(self.folder, dtype=torch.bfloat16, device_map=self.device)

    def _plain_model(self) -> Any:
        """Returns the model with the learner's adapter, if it has one, and without checkpointing."""
        config = settings.load(self.config, ["learner.gradient_checkpointing=false"])
        model = as_trained(self._loaded(), config.plan, None).train()
        set_bases(model, self._bases())
        return model

    def _bases(self) -> Bases:
        """Returns random directions for the damped layers."""
        inputs = damped_inputs(student(self.config.plan, str(self.folder), settles=False))
        shape = next((each.basis.shape for each in inputs.values()), (1, 1))
        basis = np.random.default_rng(0).standard_normal(shape, dtype=np.float32) / shape[1] ** 0.5
        return dict.fromkeys(inputs, basis.astype(np.float16))

    def _time(self, work: Callable[[list[StreamRows]], None]) -> dict[str, Any]:
        """Returns the median seconds of `work` on the steps after the warm-up, and the peak of reserved memory."""
        device_module, seconds = torch.get_device_module(self.device), []
        for parts in self.steps:
            device_module.synchronize()
            start = time.perf_counter()
            work(parts)
            device_module.synchronize()
            seconds.append(time.perf_counter() - start)
        peak = torch.cuda.max_memory_reserved() / GIB if self.device.type == "cuda" else None
        return {"seconds": statistics.median(seconds[self.warm :]), "all_seconds": seconds, "reserved_gib": peak}


def _on_host(weights: Sequence[Tensor]) -> Gradients:
    return [(torch.zeros_like(each) if each.grad is None else each.grad).to("cpu", copy=True) for each in weights]


def _difference(found: Gradients, exact: Gradients, device: torch.device) -> float:
    """Returns the distance between two gradients, relative to the norm of the exact one."""
    pairs = ((a.to(device).float(), b.to(device)) for a, b in zip(found, exact, strict=True))
    distance, size = torch.stack([torch.stack([(a - b).norm(), b.norm()]) for a, b in pairs]).norm(dim=0)
    return float(distance / size)


def _free() -> None:
    """Gives the whole GPU to the next side."""
    gc.collect()
    if torch.cuda.is_available():
        torch.cuda.empty_cache()
        torch.cuda.set_per_process_memory_fraction(1.0)
        torch.cuda.reset_peak_memory_stats()


def measure(name: str, models: Path, *, tiny: bool) -> dict[str, Any]:
    """Measures all sides of one case in turn."""
    bench, found = Bench(CASES[name], models, tiny=tiny), dict[str, Any]()

    def alone[T](side: Callable[[], T]) -> T:
        _free()
        return side()

    if name == "teacher":
        return {"ours": alone(bench.teacher), "plain": alone(bench.plain_teacher)}
    found["ours"], ours = alone(bench.learner)
    found["plain"], plain = alone(partial(bench.plain, plain_step.padded_losses))
    if bench.case.compares_gradients:
        _, exact = alone(partial(bench.plain, plain_step.padded_losses, exact=True))
        found["ours"]["gradient_error"] = _difference(ours, exact, bench.device)
        found["plain"]["gradient_error"] = _difference(plain, exact, bench.device)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", choices=CASES, metavar="CASE", help=f"some of {', '.join(CASES)}")
    parser.add_argument("--tiny", action="store_true")
    parser.add_argument("--models", type=Path, help="keeps the random models, which take 21 GB, for later calls")
    parser.add_argument("--out", type=Path, default=Path())
    arguments = parser.parse_args()
    on_gpu = torch.cuda.is_available()
    if not (arguments.tiny or on_gpu):
        sys.exit("there is no GPU here; --tiny runs on the CPU")
    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1", "DS_ACCELERATOR": "cuda" if on_gpu else "cpu"}
    cases: dict[str, Any] = {}
    device = torch.cuda.get_device_name() if on_gpu else "cpu"

    def save() -> None:
        found = {"device": device, "torch": torch.__version__, "cases": cases}
        (arguments.out / "gpu-step.json").write_text(json.dumps(found, indent=1) + "\n")

    with tempfile.TemporaryDirectory() as scratch:
        store, models = f"file://{scratch}/store", arguments.models or Path(scratch)
        torch.distributed.init_process_group("nccl" if on_gpu else "gloo", init_method=store, rank=0, world_size=1)
        for name in tqdm(arguments.cases or CASES, unit="case"):
            cases[name] = measure(name, models, tiny=arguments.tiny)
            save()
        if on_gpu and "paper" in cases:  # Last, since Liger changes transformers' classes for the whole process.
            _free()
            cases["paper"]["packed"], _ = Bench(CASES["paper"], models, tiny=arguments.tiny).plain(
                plain_step.packed_losses
            )
            save()
        torch.distributed.destroy_process_group()
    table = Table("case", "against", "ours, s", "theirs, s", "ratio", "our gradient's error", "theirs", title=device)
    for name, sides in cases.items():
        for peer in (side for side in sides if side != "ours"):
            ours, theirs = sides["ours"], sides[peer]
            times = ours["seconds"], theirs["seconds"], ours["seconds"] / theirs["seconds"]
            errors = (f"{each['gradient_error']:.1%}" if "gradient_error" in each else "" for each in (ours, theirs))
            table.add_row(name, peer, *(f"{each:.3f}" for each in times), *errors)
    Console(width=110).print(table)


if __name__ == "__main__":
    main()
