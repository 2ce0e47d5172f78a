"""A learner claims what its GPU has left, and leaves room for the other roles. The GPU is mocked."""

import pytest
import torch
from transformers import GPT2Config, GPT2LMHeadModel

from actors.distill import gpu_room, student_engine
from raft_ray.config import settings
from raft_ray.distill.student import Student
from raft_ray.errors import ModelError
from raft_ray.planning.learner_memory import learner_bytes
from raft_ray.system.machine import GIB

PARAMETERS = 3_075_000_000
TOTAL, WEIGHTS_AND_MASTERS = 79.6 * GIB, 6 * PARAMETERS


def claimed(monkeypatch, others_gib, *keys):
    """Returns the allocator's cap and the room for activations, in GiB, while other processes hold `others_gib`."""
    config, shares = settings.load("single_gpu", ["learner.zero_stage=0", *keys]), []
    held = learner_bytes(config.learner, PARAMETERS, PARAMETERS, largest=2**28, half=True)
    monkeypatch.setattr(gpu_room, "learner_holdings", lambda *_: held)
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda _: (TOTAL - others_gib * GIB - WEIGHTS_AND_MASTERS, TOTAL))
    for name in ("memory_allocated", "memory_reserved"):
        monkeypatch.setattr(torch.cuda, name, lambda _: WEIGHTS_AND_MASTERS)
    monkeypatch.setattr(torch.cuda, "set_per_process_memory_fraction", lambda share, _: shares.append(share))
    room = gpu_room.gpu_room(config.plan, "model", torch.device("cuda", 0))
    return shares[0] * TOTAL / GIB, room / GIB


def test_the_learner_of_single_gpu_never_reserves_more_than_the_other_roles_leave_of_80_gb(monkeypatch):
    cap, room = claimed(monkeypatch, 19)

    assert cap + 19 == pytest.approx(0.96 * 79.6)
    # Moments and gradients do not exist yet, and still count: 18 bytes for each parameter in all.
    assert room == pytest.approx(0.85 * (cap - 18 * PARAMETERS / GIB))
    assert room > 4


def test_a_learner_with_a_gpu_of_its_own_takes_nearly_all_of_it(monkeypatch):
    assert claimed(monkeypatch, 0.5, "learner.num_gpus=1")[0] == pytest.approx(78.1)


def test_the_cap_never_denies_a_learner_its_states_and_a_small_pass(monkeypatch):
    cap, room = claimed(monkeypatch, 26)

    assert cap == pytest.approx(18 * PARAMETERS / GIB + 2)
    assert room > 0


def test_an_architecture_without_fused_kernels_is_refused_only_if_the_user_asks_for_them(monkeypatch):
    monkeypatch.setattr(student_engine, "_gpu", lambda: torch.device("cpu"))
    student = Student(GPT2LMHeadModel(GPT2Config(n_layer=1, n_embd=8, n_head=1, vocab_size=16, n_positions=64)), 1.5)

    student_engine._prepare_for_gpu(student, settings.load("single_gpu"), pytest.fail)
    assert student.costs.per_layer > 0
    with pytest.raises(ModelError, match=r"^learner\.liger=true"):
        student_engine._prepare_for_gpu(student, settings.load("single_gpu", ["learner.liger=true"]), pytest.fail)
