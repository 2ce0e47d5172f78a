"""`raft-ray doctor --gpu` on a machine without GPUs."""

import re
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from actors import self_test
from raft_ray.checks import check_values
from raft_ray.cli import app
from raft_ray.planning.resources import gpus_needed, stage2


def doctor():
    done = CliRunner().invoke(app, ["doctor", "--gpu"])
    return done, dict(re.findall(r"^(.+?)  +(pass|fail|not possible here)", done.output, re.MULTILINE))


@pytest.mark.timeout(1200)
def test_the_checks_that_need_no_gpu_pass_and_the_others_say_what_they_need(ray_cluster):
    done, results = doctor()

    assert done.exit_code == 0, done.output
    assert results == {check.name: "not possible here" if check.gpus else "pass" for check in self_test.CHECKS}
    assert "for the CPU only" in done.output


def test_a_failure_names_the_setting_that_avoids_it_and_ends_no_other_check(ray_cluster, monkeypatch):
    losses, _, ipc, *_ = self_test.CHECKS
    monkeypatch.setattr(self_test, "CHECKS", [replace(losses, gpus=0), ipc])

    done, results = doctor()

    assert (done.exit_code, results) == (1, {"losses": "fail", "sync by ipc": "not possible here"})
    assert re.search(r"(CUDA|NVIDIA driver).*; to avoid it, set model.dtype=float32", done.output)


@pytest.mark.parametrize(
    "check", [each for each in self_test.CHECKS if not each.uses_auto], ids=lambda check: check.name
)
def test_each_check_is_a_valid_training_on_the_gpus_that_it_asks_for(check, tmp_path):
    gpus = max(1, check.gpus)
    config = check.config(gpus, tmp_path)

    check_values(config)
    assert gpus_needed(stage2(config.plan)) == gpus
