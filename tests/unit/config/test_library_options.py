"""Options that pass through to vLLM and DeepSpeed."""

import pytest

from raft_ray.checks.config_checks import check_values
from raft_ray.config import settings
from raft_ray.errors import ConfigError


@pytest.mark.parametrize(
    ("override", "key", "instead"),
    [
        ("rollout.vllm.dtype=half", "rollout.vllm.dtype", "model.dtype"),
        ("rollout.vllm={hf_token: hf_secret}", "rollout.vllm.hf_token", "HF_TOKEN"),
        ("learner.deepspeed.zero_optimization.stage=3", "learner.deepspeed.zero_optimization.stage", "zero_stage"),
        ("learner.deepspeed.optimizer.type=Lamb", "learner.deepspeed.optimizer", "learner.optimizer"),
    ],
)
def test_an_option_on_which_the_run_relies_is_refused_with_its_key(override, key, instead):
    with pytest.raises(ConfigError, match=f"^{key}: .*{instead}") as refused:
        check_values(settings.load("smoke", [override]))
    assert "hf_secret" not in str(refused.value)


def test_other_options_are_stored_as_they_are_written(tmp_path):
    keys = ["rollout.vllm.max_num_seqs=8", "learner.deepspeed.zero_optimization.overlap_comm=false"]
    check_values(config := settings.load("smoke", keys))
    settings.save(config, tmp_path / "config.yaml")
    stored = settings.load(str(tmp_path))

    assert stored.rollout.vllm == stored.lone_engine.vllm == {"max_num_seqs": 8}
    assert stored.learner.deepspeed == {"zero_optimization": {"overlap_comm": False}}
