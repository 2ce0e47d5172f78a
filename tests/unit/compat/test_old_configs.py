"""Old spellings of keys, the embedded model, and doubtful settings that the first release ran."""

from pathlib import Path

import pytest

from raft_ray import models
from raft_ray.checks.tolerated import doubtful_settings
from raft_ray.cli.app import ready
from raft_ray.compat.old_keys import RENAMED_KEYS
from raft_ray.compat.old_models import EMBEDDED
from raft_ray.config import DEFAULT_MODEL, Config, ModelConfig, settings
from raft_ray.errors import ConfigError, ModelError

pytestmark = pytest.mark.usefixtures("workspace")


@pytest.mark.parametrize(("old", "new"), RENAMED_KEYS.items())
def test_an_old_key_sets_the_new_one_with_one_line_and_is_on_the_upgrade_page(old, new, capsys):
    value = "text" if old.endswith("_field") else 7
    for _ in range(2):
        assert settings.flatten(settings.load("smoke", [f"{old}={value}"]))[new] == value

    assert capsys.readouterr().err == f"warning: deprecated spelling: {old} is now {new}\n"
    assert f"| `{old}` | `{new}` |" in (Path(__file__).parents[3] / "docs" / "upgrading.md").read_text()


def test_old_spellings_work_in_files_references_overrides_of_methods_and_grids():
    Path("old.yaml").write_text(
        "learner: {batch: 6, workers: 2, graphs: hold}\nrollout: {chunk_rows: '${learner.workers}'}\n"
        "run: {overrides: {sft: {learner: {batch: 2}}}}\n"
        "compare: {overrides: {sft: {learner: {tokens: 9}}}, grid: {learner.batch: [1], learner.graphs: [recompute]}}\n"
    )
    config = settings.load("old.yaml")

    assert (config.rollout.batch_rows, config.learner.graphs) == (2, "keep_graph")
    assert settings.for_method(config, "sft").learner.global_batch_size == 2
    assert config.compare.overrides == {"sft": {"learner": {"max_tokens_per_microbatch": 9}}}
    assert config.compare.grid == {"learner.global_batch_size": [1], "learner.graphs": ["two_pass"]}
    assert settings.load("old.yaml", ["learner.global_batch_size=3"]).learner.global_batch_size == 3


@pytest.mark.parametrize(
    "keys",
    [
        "learner.batch=2|learner.global_batch_size=N",
        "run.overrides.sft.learner={batch: 2, global_batch_size: N}",
        "compare.grid={learner.batch: [2], learner.global_batch_size: [N]}",
    ],
)
def test_both_spellings_must_agree(keys):
    settings.load("smoke", keys.replace("N", "2").split("|"))
    with pytest.raises(ConfigError, match=r"learner\.batch is the old name of learner\.global_batch_size"):
        settings.load("smoke", keys.replace("N", "4").split("|"))


def test_the_embedded_model_is_its_copy_or_the_publishers_but_never_changes_within_a_run(
    workspace, monkeypatch, capsys
):
    monkeypatch.setenv("RAFT_RAY_CACHE", str(workspace))
    assert settings.load("raft", [f"model.path={EMBEDDED}"]).model.path == DEFAULT_MODEL
    assert "its weights differ" in capsys.readouterr().err

    settings.save(Config(model=ModelConfig(path=EMBEDDED)), "config.yaml")
    with pytest.raises(ModelError, match="put that folder back"):
        models.base_folder(settings.load(".", ["run.dir=.", "run.resume=true"]).model.path)

    copy = workspace / "models" / "SmolLM2-135M-Instruct"
    copy.mkdir(parents=True)
    assert models.base_folder(settings.load("raft", [f"model.path={EMBEDDED}"]).model.path) == str(copy)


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
