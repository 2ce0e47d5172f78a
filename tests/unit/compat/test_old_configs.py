"""The old keys and the embedded model of stored configs, and doubtful settings."""

from pathlib import Path

import pytest
import yaml

from raft_ray import models
from raft_ray.checks.tolerated import doubtful_settings
from raft_ray.cli.app import ready
from raft_ray.compat.old_keys import RENAMED_KEYS
from raft_ray.compat.old_models import EMBEDDED
from raft_ray.config import Config, settings
from raft_ray.config.keys import hints
from raft_ray.errors import ConfigError, ModelError

pytestmark = pytest.mark.usefixtures("workspace")


@pytest.mark.parametrize(("old", "new"), RENAMED_KEYS.items())
def test_an_old_key_is_refused_as_an_override_and_is_in_the_changelog(old, new):
    with pytest.raises(ConfigError, match=f"unknown key {old}"):
        settings.load("smoke", [f"{old}=7"])
    assert f"| `{old}` | `{new}` |" in (Path(__file__).parents[3] / "CHANGELOG.md").read_text()


def test_a_stored_config_is_read_with_its_old_keys_references_overrides_and_grid():
    stored = {section: {} for section in hints(Config)} | yaml.safe_load(
        "learner: {batch: 6, workers: 2, graphs: hold}\nrollout: {chunk_rows: '${learner.workers}'}\n"
        "run: {overrides: {sft: {learner: {batch: 2}}}}\n"
        "compare: {overrides: {sft: {learner: {tokens: 9}}}, grid: {learner.batch: [1], learner.graphs: [recompute]}}\n"
    )
    Path("config.yaml").write_text(yaml.safe_dump(stored))
    config = settings.load(".")

    assert (config.rollout.batch_rows, config.learner.graphs) == (2, "keep_graph")
    assert settings.for_method(config, "sft").learner.global_batch_size == 2
    assert config.compare.overrides == {"sft": {"learner": {"max_tokens_per_microbatch": 9}}}
    assert config.compare.grid == {"learner.global_batch_size": [1], "learner.graphs": ["two_pass"]}


def test_the_embedded_model_of_a_stored_run_is_its_copy_in_the_cache(workspace, monkeypatch):
    monkeypatch.setenv("RAFT_RAY_CACHE", str(workspace))
    with pytest.raises(ModelError, match="put that folder back"):
        models.base_folder(EMBEDDED)

    copy = workspace / "models" / "SmolLM2-135M-Instruct"
    copy.mkdir(parents=True)
    assert models.base_folder(EMBEDDED) == str(copy)


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("run model.dtype=bfloat16 learner.zero_stage=0", "in half precision"),
        ("run eval.temperature=0.001", "samples at 0.01"),
        ("run distill.top_k=1", "always 0"),
        ("run data.train=t.jsonl", "may not match data.train=t.jsonl"),
        ("run learner.num_gpus=2", "learner.num_workers"),
        ("run rollout.num_gpus=2", "rollout.tensor_parallel"),
        ("train run.baselines=[sft]", "is for `raft-ray run` alone"),
        ("compare run.baselines=[sft]", "is for `raft-ray run` alone"),
        ("compare run={baselines: [sft]}", "is for `raft-ray run` alone"),
        ("run compare.seeds=[0,1]", "is for `raft-ray compare` alone"),
    ],
)
def test_a_doubtful_setting_passes_with_a_warning(line, warning, capsys):
    command, *keys = line.split(maxsplit=1 if "{" in line else -1)
    config = ready(command, "smoke", keys, False, None)

    assert warning in " ".join([capsys.readouterr().err, *doubtful_settings(config)])


def test_any_resolver_may_make_a_number():
    assert settings.load("smoke", ["run.seed=${oc.decode:'1'}"]).run.seed == 1
