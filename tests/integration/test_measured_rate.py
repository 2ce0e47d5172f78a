"""The learners measure the learning rate, however they hold the model, and then train as if they had been told it."""

import copy
import os
import sys

import pytest
import ray
import torch

from actors.distill.first_step import FirstStep
from actors.distill.student_engine import make_engine
from actors.engine.weights import adapter_tensors
from actors.runtime.cluster import actor_options
from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.rate import MAX_RATE, general_pairs, measure_rate
from raft_ray.distill.step import train_step
from raft_ray.distill.student import make_micro_batches
from raft_ray.models.prompts import EncodedRow

pytestmark = pytest.mark.usefixtures("ray_cluster")
# Workers cannot import test modules.
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
EFFECT, ADAPTER_EFFECT = 0.005, 1e-6
HALF, LORA = "model.dtype=bfloat16", "learner.lora.rank=4"
FULL_LAYOUTS = [
    ("learner.lr=1e-7",),
    ("learner.lr=1e-3",),
    ("learner.zero_stage=1", "learner.max_tokens_per_microbatch=16"),
    ("learner.zero_stage=2", "learner.offload=[optimizer]"),
    ("learner.zero_stage=3", "learner.gradient_checkpointing=true"),
    (HALF,),
    (HALF, "learner.zero_stage=1"),
    (HALF, "learner.zero_stage=2"),
    (HALF, "learner.zero_stage=3", "learner.offload=[optimizer,parameters]"),
]
ADAPTER_LAYOUTS = [
    (LORA,),
    (LORA, "learner.zero_stage=3", "learner.lora.dropout=0.5"),
    (LORA, "learner.lora.base=8bit"),
]


def pairs():
    """Returns a batch of rows, and the general answers."""
    chat = models.load_chat(models.resolve(models.TINY), ModelConfig())
    chats = [[{"role": "user", "content": f"Where is lamp {number}?"}] for number in range(4)]
    return [(chat.prompt(messages), chat.turn(messages, "It is in the hall.")) for messages in chats], general_pairs(
        chat
    )


def measured(configs, folder, store, rank, ranks):
    """Returns each config's rate, and whether the weights after two steps are those without the measurement."""
    os.environ |= {"RANK": str(rank), "LOCAL_RANK": str(rank), "WORLD_SIZE": str(ranks)}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=ranks)
    batch, general = pairs()
    rows = [EncodedRow(index, prompt, answer, []) for index, (prompt, answer) in enumerate(batch)][rank::ranks]
    own = make_micro_batches(rows, None, total=len(batch), tokens=16, share_prompt=False)
    found = []
    for config in configs:
        learner, weights = config.learner, []
        effect = ADAPTER_EFFECT if learner.lora.rank else EFFECT
        for measures in (True, False):
            torch.manual_seed(rank)
            engine = make_engine(config.plan, folder, checked=False)
            if measures:
                probe = FirstStep(engine, general, learner.planned_tokens)
                rate = measure_rate(probe, [batch, batch], guess=learner.lr, effect=effect)
            for _ in range(2):
                train_step(engine, own, balancer=EmaBalancer(), ranks=ranks, keep_graph=True, reduce=list)
            tensors = adapter_tensors(engine.module, learner.zero_stage)
            weights.append(torch.cat([tensor.flatten() for _, tensor in tensors]))
        found.append((rate, torch.equal(*weights)))
    return found


def effect_of_adam(rate):
    """Returns the product of drift and progress of a real first step of PyTorch's Adam."""
    batch, general = pairs()
    model = models.load_model(models.resolve(models.TINY), ModelConfig(), torch.float32).eval()

    def logprobs(model, pairs):
        rows = (model(torch.tensor([prompt + answer])).logits[0, len(prompt) - 1 : -1] for prompt, answer in pairs)
        return [row.log_softmax(-1) for row in rows]

    stepped = copy.deepcopy(model)
    for row, (_, answer) in zip(logprobs(stepped, batch), batch, strict=True):
        torch.nn.functional.nll_loss(row, torch.tensor(answer)).div(len(batch)).backward()
    progress = rate * sum(float(each.grad.abs().sum()) for each in stepped.parameters())
    torch.optim.Adam(stepped.parameters(), lr=rate, eps=1e-12).step()
    with torch.no_grad():
        before, after = (torch.cat(logprobs(each, general)) for each in (model, stepped))
    return progress * float((before.exp() * (before - after)).sum(-1).mean())


def test_every_layout_measures_the_rate_of_the_wanted_effect_and_leaves_no_trace(make_config, tmp_path):
    layouts = [*FULL_LAYOUTS, *ADAPTER_LAYOUTS]
    configs = [make_config(tmp_path, "learner.lr=1e-4", *keys) for keys in layouts]
    run = ray.remote(max_calls=1)(measured).options(**actor_options(num_cpus=0, num_gpus=0, threads=1))
    calls = [run.remote(configs, models.resolve(models.TINY), tmp_path / "store", rank, 2) for rank in range(2)]
    first, second = ray.get(calls, timeout=500)
    rates = {keys: rate for keys, (rate, _) in zip(layouts, first, strict=True)}

    assert first == second
    assert [keys for keys, (_, is_same) in zip(layouts, first, strict=True) if not is_same] == []
    for keys in FULL_LAYOUTS:
        assert effect_of_adam(rates[keys]) == pytest.approx(EFFECT, rel=0.35), keys
    plain, sharded, quantised = (rates[keys] for keys in ADAPTER_LAYOUTS)
    assert plain == sharded < MAX_RATE
    assert quantised == pytest.approx(plain, rel=0.1)
