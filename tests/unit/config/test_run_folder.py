"""The run folder: new, in use, resumed with what may change and what may not."""

import re
from contextlib import nullcontext
from pathlib import Path

import pytest
from own_config import fine

from raft_ray.config import Config, resume, settings
from raft_ray.config.keys import keys
from raft_ray.config.resume import check_same_run, settle_names
from raft_ray.config.usage import unused
from raft_ray.errors import ConfigError
from raft_ray.runs.folders import check_kind, check_run_dir
from raft_ray.runs.trained import Trained
from raft_ray.runs.training_inputs import training_inputs
from raft_ray.storage.hashing import hashed


def started(folder: Path, *overrides: str) -> Config:
    """A config with a run in its folder."""
    config = fine(f"run.dir={folder}", *overrides)
    folder.mkdir()
    settings.save(config, folder / "config.yaml")
    return config


def check_folder(config: Config) -> str:
    with pytest.raises(ConfigError) as caught:
        check_run_dir(config)
    return str(caught.value)


def test_a_new_or_empty_run_folder_is_fine_and_a_storage_that_may_work_is_not_asked_before_the_run(
    tmp_path: Path,
) -> None:
    for folder in (tmp_path, tmp_path / "a" / "b"):
        check_run_dir(fine(f"run.dir={folder}"))
    for storage in ("s3://bucket/raft?region=eu-west-1", "gs://bucket", "file:///tmp/a%20b", f"{tmp_path}/here"):
        check_run_dir(fine(f"run.dir={tmp_path}", f"run.storage={storage}"))

    assert list(tmp_path.iterdir()) == []
    (tmp_path / "config.yaml.new").touch()  # of a run that ended, or met a full disk, as it began
    check_run_dir(fine(f"run.dir={tmp_path}"))


def test_a_submitted_job_leaves_nothing_among_its_files_which_ray_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = tmp_path / "session" / "runtime_resources" / "working_dir_files" / "_ray_pkg_0123"
    files.mkdir(parents=True)
    monkeypatch.chdir(files)

    assert check_folder(fine("run.dir=runs/mine")).startswith("run.dir=runs/mine: lies among the files that came with")
    assert check_folder(fine(f"run.dir={tmp_path}/run", "run.storage=kept")).startswith("run.storage=kept: lies among")
    check_run_dir(fine(f"run.dir={tmp_path}/run", "data.train=train.jsonl"))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("run.seed", "3"),
        ("run.storage", "elsewhere"),
        ("model.date", "2020-02-29"),
        ("learner.global_batch_size", "4"),
        ("data.train", "b.jsonl"),
        ("distill.method", "opd"),
        ("learner.lora.rank", "4"),
        ("learner.optimizer", "adamw_8bit"),
        ("model.adapter", "./other"),
        ("learner.beta1", "0.5"),
        ("learner.beta2", "0.5"),
        ("distill.ema_beta", "0.5"),
        ("teacher.template", str(settings.configs_dir() / "prompts/teacher.txt")),
    ],
)
def test_resume_refuses_what_its_checkpoint_depends_on(tmp_path: Path, key: str, value: str) -> None:
    started(tmp_path / "run")
    resumed = fine(f"run.dir={tmp_path}/run", "run.resume=true", f"{key}={value}")
    if key.startswith("learner.") or key in resume._FROM_FIRST_STEP:  # Stage 1 is kept for a learner that fits.
        check_run_dir(resumed)
        (tmp_path / "run" / "metrics.jsonl").write_text('{"step": 0}\n')

    message = check_folder(resumed)

    assert message.startswith(f"{key}={value}: the run in")


@pytest.mark.parametrize(
    ("kind", "key", "kept"),
    [
        ("rollout", "refine.embedder=acme/embedder", True),
        ("rollout", "refine.batch=7", True),
        ("rollout", "rollout.temperature=0.3", False),
        ("rollout", "distill.rehearsal.max_new_tokens=77", False),
        ("replay", "rollout.temperature=0.3", True),
        ("replay_kl", "distill.rehearsal.max_new_tokens=77", True),
    ],
)
def test_what_rehearsal_keeps_is_fixed_by_the_first_step(tmp_path: Path, kind: str, key: str, kept: bool) -> None:
    method = ("distill.method=sft", "distill.rehearsal.rows=4", f"distill.rehearsal.kind={kind}")
    started(tmp_path / "run", *method)
    resumed = fine(f"run.dir={tmp_path}/run", "run.resume=true", *method, key)
    check_run_dir(resumed)
    (tmp_path / "run" / "metrics.jsonl").write_text('{"step": 0}\n')
    with pytest.raises(ConfigError, match=f"^{key}: the run in") if kept else nullcontext():
        check_run_dir(resumed)


def test_a_resumed_run_names_files_as_when_it_was_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    before = started(tmp_path / "run", "data.train=[a.jsonl,b.jsonl]", "model.path=models/m", "model.adapter=./lora")
    also = (f"data.train=[./a.jsonl,{tmp_path}/b.jsonl]", "model.path=./models/m/", "model.adapter=lora")
    resumed = fine(f"run.dir={tmp_path}/run", "run.resume=true", *also)
    assert check_folder(resumed).startswith("model.path=./models/m/: the run in")

    settle_names(resumed, [])

    check_run_dir(resumed)
    assert (resumed.data.train, resumed.model) == (before.data.train, before.model)
    other = fine(f"run.dir={tmp_path}/run", "run.resume=true", *also, "model.path=other/m")
    settle_names(other, [])
    assert check_folder(other).startswith("model.path=other/m: the run in")
    (tmp_path / "other/m").mkdir(parents=True)
    assert f"; resume with that (moved? ln -s {tmp_path}/other/m {tmp_path}/models/m), or" in check_folder(other)
    other.run.storage = "other"
    assert check_folder(other).startswith("run.storage=other: the run in")
    assert "was started with null; resume with that, or" in check_folder(other)


def test_resume_takes_more_steps_and_other_resources(tmp_path: Path) -> None:
    started(tmp_path / "run", "learner.max_steps=4")

    others = ("learner.max_steps=9", "rollout.actors=2", "learner.zero_stage=2", "learner.offload=[optimizer]")
    check_run_dir(fine(f"run.dir={tmp_path}/run", "run.resume=true", *others))


@pytest.mark.parametrize("key", ["learner.lr=0.5", "distill.top_k=9", "rollout.top_p=0.5", "refine.tau=0.1"])
def test_resume_refuses_what_made_a_model_that_is_there(tmp_path: Path, key: str) -> None:
    folder = tmp_path / "run"
    config = started(folder)
    baseline = settings.for_method(config, "opd")
    (folder / "methods/opd/model").mkdir(parents=True)
    settings.save(baseline, folder / "methods/opd/config.yaml")
    resumed = fine(f"run.dir={folder}", "run.resume=true", key)
    check_run_dir(resumed)

    resumed.run.baselines = ["opd"]
    message = check_folder(resumed)
    assert message.startswith(f"{key}: the model in {folder}/methods/opd was trained with ")
    assert "remove that folder" in message
    (folder / "model").mkdir()
    message = check_folder(resumed)
    assert message.startswith(f"{key}: the model in {folder} was trained with ")
    assert "start a new run with --run-dir" in message


@pytest.mark.parametrize(
    ("method", "key", "decides"),
    [
        ("sft", "refine.enabled=false", False),
        ("sft", "refine.tau=0.1", False),
        ("sft", "teacher.path=acme/other", False),
        ("sft", "rollout.top_p=0.5", False),
        ("sft", "distill.balance=fixed", False),
        ("sft", "distill.rehearsal.prompts=a.jsonl", False),
        ("sft", "distill.rehearsal.rows=4", True),
        ("sft", "distill.target=fused", True),
        ("sft", "distill.loss=dft", True),
        ("sft distill.rehearsal.rows=4", "refine.embedder=other", True),
        ("sft distill.rehearsal.rows=4", "distill.rehearsal.max_drift=0.1", True),
        ("opd distill.off_policy=true", "rollout.max_new_tokens=9", True),
        ("raft eval.every=2", "eval.domain_metric=exact", False),
        ("raft eval.every=2 eval.keep=best", "eval.domain_metric=exact", True),
        ("raft eval.every=2 eval.patience=1", "eval.general_rows=9", True),
        ("sdft", "refine.tau=0.1", True),
        ("sdft", "distill.top_k=9", False),
        ("opd", "distill.balance=fixed", True),
        ("raft", "sync.max_staleness=1", True),
        ("raft", "teacher.path=acme/other", True),
        ("raft", "distill.rehearsal.prompts=a.jsonl", False),
    ],
)
def test_a_model_that_is_there_is_kept_unless_its_method_has_a_use_for_what_has_changed(
    method: str, key: str, decides: bool, tmp_path: Path
) -> None:
    folder = tmp_path / "row"
    before = started(folder, *f"distill.method={method}".split())
    now = fine(f"run.dir={folder}", *f"distill.method={method}".split(), key)
    with pytest.raises(ConfigError, match=f"^{key}: the model in") if decides else nullcontext():
        check_same_run(now, folder, longer=False)
    Trained(1, "rows", hashed(training_inputs(before))).write(folder)
    with pytest.raises(ConfigError, match=rf"{key.partition('=')[0]}\b.*: the model in") if decides else nullcontext():
        assert Trained(1, "rows", hashed(training_inputs(now))).is_finished(folder, unused(now))


def test_a_comparison_goes_on_with_another_main_method_since_its_rows_are_looked_at_one_by_one(tmp_path: Path) -> None:
    started(tmp_path / "run")
    again = (f"run.dir={tmp_path}/run", "run.resume=true")
    assert check_folder(fine(*again, "distill.method=sft")).startswith("distill.method=sft: the run in")
    (tmp_path / "run/methods/sft/seed0").mkdir(parents=True)
    (tmp_path / "run/methods/sft/seed0/config.yaml").touch()
    check_run_dir(fine(*again, "distill.method=sft", "learner.global_batch_size=4"))
    assert check_folder(fine(*again, "run.seed=3")).startswith("run.seed=3: the run in")


@pytest.mark.parametrize(
    ("made", "command"),
    [
        ("methods/sft/seed0/config.yaml", "compare"),
        ("methods/sft/lr=1/seed0/config.yaml", "compare"),
        ("methods/sft/metrics.jsonl", "run"),
        ("refined/part-0.parquet", None),
    ],
)
def test_a_comparison_is_not_resumed_as_a_run_nor_a_run_as_a_comparison(
    made: str, command: str | None, tmp_path: Path
) -> None:
    (tmp_path / made).parent.mkdir(parents=True)
    (tmp_path / made).touch()
    for compares in (True, False):
        refused = command is not None and (command == "compare") != compares
        message = f"was made by `raft-ray {command}`; go on with `raft-ray {command} "
        with pytest.raises(ConfigError, match=message) if refused else nullcontext():
            check_kind(tmp_path, compares=compares)


def test_resume_refuses_to_mix_evaluations(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    started(folder)
    (folder / "model").mkdir()
    longer = fine(f"run.dir={folder}", "run.resume=true", "learner.epochs=7")
    fewer = fine(f"run.dir={folder}", "run.resume=true", "eval.ifeval_rows=7")
    for config in (longer, fewer, fine(f"run.dir={folder}", "run.resume=true", "data.on_bad_row=skip")):
        check_run_dir(config)

    (folder / "eval.json").touch()
    assert check_folder(longer).startswith(f"learner.epochs=7: {folder}/eval.json was measured with 3;")
    assert check_folder(fewer).startswith(f"eval.ifeval_rows=7: {folder}/eval.json was measured with null;")
    for key, made in (("model.context=100", "eval.json was measured"), ("refine.batch=7", "was trained")):
        assert made in check_folder(fine(f"run.dir={folder}", "run.resume=true", key))


def test_a_row_that_is_half_trained_goes_on_as_it_began(tmp_path: Path) -> None:
    folder = tmp_path / "row"
    started(folder)
    for key in ("learner.lr=0.5", "learner.max_steps=7"):
        with pytest.raises(ConfigError, match=f"^{key}: the model in"):
            check_same_run(fine(f"run.dir={folder}", key), folder, longer=False)
    check_same_run(fine(f"run.dir={folder}", "learner.num_workers=2", "eval.samples=1"), folder, longer=False)


def test_the_keys_of_an_adapter_decide_the_model_of_a_run_that_has_one_and_the_teachers_place_none() -> None:
    # As versions without adapters wrote it.
    before = {
        key: value for key, value in resume.model_settings(fine()).items() if "adapter" not in key and "lora" not in key
    }
    for given, said in (
        ([], []),
        (["learner.lora.rank=4"], ["learner.lora.rank=4 (was 0)"]),
        (
            ["learner.lora.rank=4", "learner.lora.alpha=8"],
            ["learner.lora.alpha=8 (was 32)", "learner.lora.rank=4 (was 0)"],
        ),
        (["learner.lora.rank=4", "sync.adapter=hot"], ["learner.lora.rank=4 (was 0)", "sync.adapter=hot (was merged)"]),
        (["model.adapter=./a"], ["model.adapter=./a (was null)"]),
    ):
        now = fine(*given)
        assert resume.changes(before, resume.model_settings(now), now) == said
    placed = resume.model_settings(fine("learner.lora.rank=4", "teacher.place=learner"))
    assert placed == resume.model_settings(fine("learner.lora.rank=4"))


def test_on_a_quantised_base_the_teachers_place_decides_the_model() -> None:
    own = fine("learner.lora.rank=4", "learner.lora.base=4bit")
    learner = fine("learner.lora.rank=4", "learner.lora.base=4bit", "teacher.place=learner")
    assert resume.changes(resume.model_settings(learner), resume.model_settings(own), own) == [
        "teacher.place=own (was learner)"
    ]


def test_what_a_resumed_run_may_change_is_named_as_the_keys_are() -> None:
    known = set(keys())
    without_effect = {f"{section}.{name}" for section, names in resume._WITHOUT_EFFECT.items() for name in names}
    assert {key.partition(".")[2] for key in known} >= resume._RESOURCES
    assert known >= resume._CHECKPOINT | resume._FROM_FIRST_STEP | without_effect | resume._LENGTH | resume._MEASURED


@pytest.mark.parametrize("resumes", [False, True])
def test_a_users_own_config_or_model_is_not_taken_for_a_run(tmp_path: Path, resumes: bool) -> None:
    config = started(tmp_path / "mine", f"run.resume={resumes}")
    (tmp_path / "mine/model").mkdir()
    (tmp_path / "mine/model/config.json").touch()
    assert "its model was not written by a run" in check_folder(config)
    (tmp_path / "mine/config.yaml").write_text("extends: smoke")
    assert "its config.yaml was not written by a run" in check_folder(config)


def test_leave_to_resume_and_to_change_is_given_for_one_command(tmp_path: Path) -> None:
    started(tmp_path / "run", "run.resume=true", "run.allow_changes=true")
    later = settings.load(str(tmp_path / "run/config.yaml"))
    assert not later.run.allow_changes
    assert "the folder is not empty" in check_folder(later)


@pytest.mark.parametrize("schedule", ["linear", "cosine"])
@pytest.mark.parametrize("longer", ["learner.epochs=24", "learner.max_steps=99"])
def test_a_falling_rate_jumps_to_another_length_only_on_request(tmp_path: Path, schedule: str, longer: str) -> None:
    started(tmp_path / "run", f"learner.schedule={schedule}")
    keys = [f"run.dir={tmp_path / 'run'}", f"learner.schedule={schedule}", "run.resume=true", longer]
    check_run_dir(fine(*keys))
    (tmp_path / "run/metrics.jsonl").write_text('{"step": 0}\n')
    assert "let the learning rate jump with run.allow_changes=true" in check_folder(fine(*keys))
    check_run_dir(fine(*keys, "run.allow_changes=true"))


def test_the_advice_for_a_finished_baseline_can_be_followed(tmp_path: Path) -> None:
    config = started(run := tmp_path / "run", "run.baselines=[sft]")
    (run / "methods/sft/model").mkdir(parents=True)
    settings.save(settings.for_method(config, "sft"), run / "methods/sft/config.yaml")
    keys = ["run.resume=true", "learner.lr=1.5e-7"]
    (advised,) = re.findall(r"run\.overrides\S+(?=\))", check_folder(settings.load(str(run), keys)))
    check_run_dir(settings.load(str(run), [*keys, advised]))


@pytest.mark.parametrize("key", ["distill.target=gold", "distill.loss=dft", "distill.off_policy=true"])
def test_another_loss_never_costs_stage_1(tmp_path: Path, key: str) -> None:
    started(run := tmp_path / "run")
    (run / "refined").mkdir()
    check_run_dir(resumed := settings.load(str(run), ["run.resume=true", key]))
    (run / "metrics.jsonl").write_text('{"step": 0}\n')
    assert f"data.train={run}/refined refine.enabled=false keeps stage 1" in check_folder(resumed)


def test_before_the_first_step_evaluations_may_be_spaced_otherwise(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    started(folder, "eval.every=2")
    check_same_run(fine(f"run.dir={folder}", "eval.every=4"), folder)
    with pytest.raises(ConfigError, match=r"^eval\.every=0"):
        check_same_run(fine(f"run.dir={folder}"), folder)


def test_a_run_is_resumed_without_the_variable_that_named_its_folder(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SCRATCH_OF_RUNS", str(tmp_path))
        started(tmp_path / "run", "run.dir=${oc.env:SCRATCH_OF_RUNS}/run")
    config = fine(f"run.dir={tmp_path}/run", "run.resume=true")
    settle_names(config, [])
    check_same_run(config, tmp_path / "run")
    assert config.run.dir == f"{tmp_path}/run"
