"""The whole run of `raft-ray doctor --gpu`, and its refusal to count a fallback as a pass."""

import pytest
import torch

from actors import self_test
from raft_ray.auto import choose_settings
from raft_ray.checks import check_values, needs_stage1
from raft_ray.planning.resources import gpus_needed, stage2
from raft_ray.runs.records import write_event
from raft_ray.system.machine import GIB, Machine

*_, ATTENTION, WHOLE_RUN = self_test.CHECKS


@pytest.mark.parametrize("gpus", [0, 1, 2, 8])
def test_auto_places_the_whole_run_on_the_gpus_of_the_machine(gpus, tmp_path):
    self_test._write_rows(tmp_path)
    config = WHOLE_RUN.config(gpus, tmp_path)

    choose_settings(config, machine=Machine(256 * GIB, [24 * GIB] * gpus))

    check_values(config)
    assert min(gpus, 2) <= gpus_needed(stage2(config.plan)) <= gpus
    assert config.plan.learners_score
    assert needs_stage1(config)
    assert config.eval.enabled


def test_a_whole_run_whose_weight_sync_fell_back_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(self_test, "run", lambda _: tmp_path / "report.html")
    write_event(tmp_path, "changed", "driver", "here", "the training starts again")

    status, reason = self_test._result(WHOLE_RUN, 1, tmp_path)

    assert status == "fail"
    assert "starts again" in reason


@pytest.mark.parametrize(("is_old_gpu", "expected"), [(False, "fail"), (True, "not possible here")])
def test_a_missing_attention_kernel_is_no_pass(is_old_gpu, expected, tmp_path, monkeypatch):
    # PyTorch has no such kernel for the CPU.
    monkeypatch.setattr(self_test, "run_task", lambda work, *_, **__: work.func(torch.device("cpu")))
    monkeypatch.setattr(self_test, "gpus_lack_bfloat16", lambda: is_old_gpu)

    status, reason = self_test._result(ATTENTION, 1, tmp_path)

    assert status == expected
    assert "padded batches" in reason
