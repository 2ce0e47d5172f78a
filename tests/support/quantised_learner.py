"""A learner whose base has fewer bits, from its first pass to what engines are given; for a process of its own."""

import os
import socket
from typing import Any

import torch
from step_fixture import rows_and_samples

from actors.distill.learner_turns import park, restore
from actors.distill.student_engine import make_engine
from actors.engine.weights import full_tensors
from raft_ray import models
from raft_ray.config import settings
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.step import train_step
from raft_ray.distill.student import make_micro_batches
from raft_ray.models.adapters import adapter_off
from raft_ray.models.head import last_hidden
from raft_ray.models.quantised import quantised_layers, saved_bytes
from raft_ray.planning.memory import student

IDS = torch.arange(20)[None]


def check(base: str) -> None:
    os.environ |= {"DS_ACCELERATOR": "cpu", "RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        os.environ |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free.getsockname()[1])}
    keys = ["data.train=x.jsonl", "learner.lora.rank=4", f"learner.lora.base={base}", "learner.lr=0.01"]
    config = settings.load("smoke", [*keys, "model.dtype=float32"])
    original = models.load_model(models.TINY, config.model)
    engine: Any = make_engine(config.plan, models.TINY)
    model = engine.module.model

    layers = quantised_layers(model)
    assert len(layers) == 14
    held = sum(layer.weight.nbytes for layer in layers.values())
    whole = 4 * sum(layer.in_features * layer.out_features for layer in layers.values())
    assert held == whole * int(base[0]) // 32

    # What engines and the teacher compute with is what the learner does, and near the original.
    given = dict(full_tensors(model, 0, dtype=torch.float32))
    assert given.keys() == dict(original.named_parameters()).keys()
    dense = models.load_model(models.TINY, config.model)
    dense.load_state_dict(given, strict=False)
    with torch.no_grad(), adapter_off(model.eval()):
        ours, theirs, first = (last_hidden(each, IDS) for each in (model, dense.eval(), original.eval()))
    assert torch.allclose(ours, theirs, rtol=1e-4, atol=1e-5)
    least, most = {"4bit": (0.1, 0.5), "8bit": (0.001, 0.05)}[base]
    assert least < float((ours - first).norm() / ours.norm()) < most

    rows, samples = rows_and_samples(4)
    batches = make_micro_batches(rows, samples, total=4, tokens=10**6, share_prompt=True)
    losses = []
    for _ in range(4):
        restore(park(engine))
        found = train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=False, reduce=list)
        losses.append(found.sft)
    assert losses[-1] < losses[0]

    # Checkpoints hold what is trained alone.
    trained = {f"model.{name}" for name, parameter in model.named_parameters() if parameter.requires_grad}
    assert engine.module.state_dict().keys() == trained
    # The plan counts what is held, and a twentieth for scales at most.
    assert held <= whole - saved_bytes(student(config.plan, models.TINY), config.learner.lora.base) <= 1.05 * held
