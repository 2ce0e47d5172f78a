import re
from contextlib import nullcontext
from pathlib import Path
from typing import Any, get_args

import pytest
import yaml
from own_config import OWN_DATA, fine, refused

from raft_ray.checks import check
from raft_ray.config import Dtype, Method, RefineModelConfig, Target, settings
from raft_ray.config.keys import explained, hints, keys
from raft_ray.config.scope import Scope
from raft_ray.config.streams import METHOD_KEYS
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import required_resources, stages

PRESETS = settings.presets()
NUMBERS = [key for key, kind in keys().items() if re.match(r"(?!list).*(int|float)", str(kind))]


def test_the_documentation_names_every_preset() -> None:
    page = (Path(__file__).parents[3] / "docs" / "methods.md").read_text()
    assert [name for name in PRESETS if f"`{name}`" in page] == PRESETS != []


@pytest.mark.parametrize("preset", PRESETS)
def test_every_preset_trains_every_method(preset: str) -> None:
    data = [] if preset in ("demo", "smoke") else OWN_DATA
    assert settings.as_written(preset).model.dtype is not Dtype.bfloat16  # which many CPUs emulate, slowly
    for method in map(Method, METHOD_KEYS):
        config = settings.load(preset, [*data, f"distill.method={method.value}"])
        check(config)
        assert method.value not in config.run.baselines
        assert config.run.dir.endswith(f"runs/{preset}") or preset == "cluster"


def test_the_preset_named_after_a_method_trains_it_and_that_of_raft_has_the_papers_values() -> None:
    made = {method: settings.load(method.value) for method in map(Method, METHOD_KEYS)}
    assert all(config.distill.method is method for method, config in made.items())
    raft = made[Method.raft]
    learner, distill = raft.learner, raft.distill
    assert (distill.temperature, distill.top_k, distill.ema_beta) == (1.5, 512, 0.9)
    assert (learner.lr, learner.global_batch_size, learner.epochs) == (5e-6, 16, 3)
    assert (raft.refine.tau, raft.sync.max_staleness) == (0.8, 0)


def test_overrides_win_over_the_file_and_later_ones_over_earlier_whatever_they_hold() -> None:
    given = ["run.baselines=[sft,opd]", "run.overrides={sft: {learner: {lr: 1e-4}}}", "data.test=null"]
    more = ["model.path=a=b", "data.train=*.jsonl", "learner.global_batch_size=8", "learner.global_batch_size=4"]
    config = settings.load("raft", [*given, *more])

    assert (config.run.baselines, config.run.overrides) == (["sft", "opd"], {"sft": {"learner": {"lr": 1e-4}}})
    assert (config.data.train, config.data.test, config.model.path) == ("*.jsonl", None, "a=b")
    assert config.learner.global_batch_size == 4
    assert config.learner.lr == settings.load("raft").learner.lr


@pytest.mark.parametrize("text", ["2026_12_20", "007", "1e5", "12:30", "on", "run #2", "{a}", "\N{ROCKET}"])
def test_a_text_is_taken_as_it_stands(text: str) -> None:
    assert settings.load("smoke", [f"run.dir={text}"]).run.dir == text


@pytest.mark.parametrize(
    ("text", "number"),
    [("010", 10), ("08", 8), ("1_000", 1000), ("0x10", 16), ("1e3", 1000), ("+5", 5), ("1:30", None), ("1:30.5", None)],
)
def test_a_number_is_what_it_looks_like(text: str, number: int | None, workspace: Path) -> None:
    Path("mine.yaml").write_text(f"extends: smoke\nlearner:\n  epochs: {text}\n")
    for preset, overrides in (("smoke", [f"learner.epochs={text}"]), ("mine.yaml", [])):
        if number is None:
            with pytest.raises(ConfigError, match=f"learner.epochs={text}: takes a whole number"):
                settings.load(preset, overrides)
        else:
            assert settings.load(preset, overrides).learner.epochs == number


@pytest.mark.parametrize(
    ("flags", "overrides", "dtype"),
    [
        ({"avx512_f": True, "avx512_bw": True, "avx512_bf16": False, "amx_bf16": False}, [], Dtype.float32),
        ({"avx512_bf16": True}, [], Dtype.bfloat16),
        ({"amx_bf16": True}, [], Dtype.bfloat16),
        ({"bf16": True, "neon": True}, [], Dtype.bfloat16),
        ({"avx2": True}, ["teacher.num_gpus=1"], Dtype.bfloat16),
        ({"avx2": True}, ["model.dtype=bfloat16"], Dtype.bfloat16),
        ({"avx512_bf16": True}, ["model.dtype=float32"], Dtype.float32),
    ],
)
def test_the_precision_is_the_machines_unless_it_is_said(
    monkeypatch: pytest.MonkeyPatch, flags: dict[str, bool], overrides: list[str], dtype: Dtype
) -> None:
    monkeypatch.setattr("torch.cpu.get_capabilities", lambda: flags)
    config = settings.load("raft", [*OWN_DATA, *overrides])
    assert config.model.dtype is dtype
    assert f"dtype: {dtype.value}" in settings.to_yaml(config)


@pytest.mark.parametrize(("majors", "dtype"), [([7], "float32"), ([8], "bfloat16"), ([7, 9], "bfloat16")])
def test_a_gpu_that_does_not_compute_in_bfloat16_is_not_asked_to(
    majors: list[int], dtype: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft_ray.system.machine._gpus", lambda: [(2**34, major) for major in majors])
    assert settings.load("single_gpu", OWN_DATA).model.dtype.value == dtype


def test_a_file_sets_what_it_names_on_top_of_what_it_extends(workspace: Path) -> None:
    Path("base.yaml").write_text("extends: demo\nx-lr: &lr {lr: 1e-3}\nlearner: {<<: *lr, global_batch_size: 8}\n")
    Path("mine.yaml").write_text("extends: base.yaml\nlearner:\n  global_batch_size: 4\nrollout:\n  # actors: 9\n")

    config = settings.load("mine.yaml")

    assert (config.learner.global_batch_size, config.learner.lr) == (4, 1e-3)
    assert config.model.path == "HuggingFaceTB/SmolLM2-135M-Instruct"
    assert config.rollout == settings.load("demo").rollout, "a section with all its keys commented out sets nothing"


def test_a_mapping_without_names_takes_none_of_those_below(workspace: Path) -> None:
    Path("mine.yaml").write_text("extends: baselines\ncompare:\n  grid: {}\n  overrides: {dft: {}}\nlearner: {}\n")

    config = settings.load("mine.yaml")

    assert (config.compare.grid, config.compare.overrides["dft"]) == ({}, {})
    assert config.compare.overrides["eaft"] == {"distill": {"method": "sft", "loss": "eaft"}}
    assert config.learner == settings.load("baselines").learner
    assert settings.load("baselines", ["compare.overrides={}"]).compare.overrides == {}


def test_a_preset_takes_nothing_from_a_run_in_a_folder_with_the_name_of_another(workspace: Path) -> None:
    config = settings.load("raft", ["learner.lr=0.5"])
    Path("raft").mkdir()
    settings.save(config, "raft/config.yaml")

    assert settings.load("single_gpu").learner.lr == 5e-6
    assert settings.load("raft").learner.lr == 0.5  # `raft-ray run raft --resume`


def test_extends_in_a_circle_is_refused_and_shown(workspace: Path) -> None:
    Path("a.yaml").write_text("extends: b.yaml\n")
    Path("b.yaml").write_text("extends: a.yaml\n")

    with pytest.raises(ConfigError, match=r"extends goes round in a circle \(a.yaml -> b.yaml -> a.yaml\)"):
        settings.load("a.yaml")


def test_a_saved_config_holds_every_key_with_all_but_references_to_the_environment_resolved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WHERE", "elsewhere")
    config = settings.load("demo", ["run.dir=runs/${oc.env:WHERE}", "data.test=test-${run.seed}.jsonl"])

    settings.save(config, tmp_path / "config.yaml")

    saved = yaml.safe_load((tmp_path / "config.yaml").read_text())
    assert config.run.dir == "runs/elsewhere"
    assert saved["run"]["dir"] == "runs/${oc.env:WHERE}"
    assert saved["data"]["test"] == "test-0.jsonl"
    known = set(keys())

    def leaves(value: Any, key: str) -> set[str]:
        if key in known or not isinstance(value, dict):
            return {key}
        return {leaf for name, inner in value.items() for leaf in leaves(inner, f"{key}.{name}".lstrip("."))}

    assert leaves(saved, "") == known


def test_the_explained_config_is_the_same_config_with_a_comment_for_each_documented_key(tmp_path: Path) -> None:
    config = settings.load("demo")
    text = explained(config)
    (tmp_path / "explained.yaml").write_text(text)

    assert settings.load(str(tmp_path / "explained.yaml")) == config
    assert "# The softmax temperature T of teacher and student in the KL (Eqs. 8-10).\n  temperature: 1.5" in text
    assert "opd: On-policy distillation: as `raft`, but the teacher does not see the" in text
    assert "# 4bit: QLoRA (arXiv 2305.14314)" in text
    assert all(len(line) <= 80 for line in text.splitlines() if line.lstrip().startswith("#"))


@pytest.mark.parametrize("key", NUMBERS)
def test_every_number_has_a_range_and_nan_is_in_none(key: str) -> None:
    for value in ("-1", ".nan", ".inf"):
        assert re.match(rf"{key}=\S+: (must be|takes a whole number)", refused(f"{key}={value}"))


def test_the_ends_of_a_range_belong_to_it() -> None:
    for tau in (0, 1):
        fine(f"refine.tau={tau}", "distill.top_k=100000000", "distill.fixed_lambda=0", "run.local_cpus=4")


def test_keys_that_a_method_or_run_does_not_use_cannot_contradict_it() -> None:
    fine("distill.method=sft", "rollout.tensor_parallel=2", "distill.balance=fixed", "distill.max_lambda=0.1")
    fine("eval.every=5", "eval.keep=best", "eval.max_drift=0.1", "eval.patience=2")
    check(settings.load("demo", ["run.baselines=[]"]))  # which has overrides for one


def test_a_baseline_has_its_overrides_its_method_and_its_own_target() -> None:
    config = fine("run.baselines=[sft]", "run.overrides.sft.learner.lr=3e-4", "distill.target=fused", "run.seed=5")

    baseline = settings.for_method(config, "sft")

    assert (baseline.distill.method, baseline.distill.target) == (Method.sft, Target.auto)
    assert (baseline.learner.lr, baseline.run.seed, baseline.run.baselines) == (3e-4, 5, [])
    assert config.learner.lr == 5e-6
    assert "learner.lr=x: takes a number" in refused("run.baselines=[sft]", "run.overrides.sft.learner.lr=x")
    assert fine("run.baselines=[sft,sft]").run.baselines == ["sft"]


def test_a_baseline_beside_asft_is_what_its_name_says() -> None:
    config = fine("run.baselines=[sft]", "distill.method=opd", "distill.off_policy=true", "distill.loss=dft")
    distill = settings.for_method(config, "sft").distill
    assert (distill.loss.value, distill.off_policy) == ("ce", False)


def test_learners_are_the_teacher_of_methods_that_have_one() -> None:
    config = fine("teacher.place=learner", "learner.lora.rank=4", "run.baselines=[sft,opd]")
    scores = {name: settings.for_method(config, name).plan.learners_score for name in ("sft", "opd", "raft")}
    assert scores == {"sft": False, "opd": True, "raft": True}
    given = fine("distill.method=opd", "distill.off_policy=true", "teacher.place=learner", "learner.lora.rank=4")
    assert (given.plan.learners_score, given.plan.uses_teachers) == (True, False)
    rehearses = ["distill.method=sft", "distill.rehearsal.rows=4", "learner.lora.rank=4", "teacher.place=learner"]
    assert fine(*rehearses).plan.learners_score
    refused("run.baselines=[opd]", "run.overrides.opd.teacher.place=learner")


@pytest.mark.parametrize(
    ("overrides", "needed"),
    [
        ([], (4, 0)),
        (["distill.method=sft", "learner.num_workers=2"], (2, 0)),
        (["rollout.actors=3", "rollout.num_gpus=1", "teacher.num_gpus=0.5", "learner.num_gpus=1"], (6, 4.5)),
        (["rollout.actors=3", "rollout.num_gpus=0.2", "teacher.num_gpus=0.1", "learner.num_gpus=0.3"], (6, 1)),
        (["distill.method=sft", "run.baselines=[opd]"], (4, 0)),
        (["teacher.place=learner", "learner.lora.rank=4", "teacher.num_gpus=0.5", "teacher.num_cpus=9"], (9, 0.5)),
        (["distill.method=sft", "run.baselines=[sdft]", "run.overrides.sdft.learner.num_workers=4"], (4, 0)),
        # After a training without engines comes an evaluation with one, and stage 1's gap is measured before it.
        (["distill.method=sft", "rollout.num_cpus=8", "rollout.num_gpus=2"], (8, 2)),
        (["distill.method=sft", "eval.judges=[big]", "refine.models.big={path: m, num_gpus: 0.5}"], (1, 0.5)),
        (["distill.method=sft", "eval.enabled=false", "refine.actors=2", "teacher.actors=3"], (3, 0)),
    ],
)
def test_required_resources_are_those_of_the_roles_that_run_at_once(
    overrides: list[str], needed: tuple[float, float]
) -> None:
    assert required_resources(stages(fine(*overrides))) == needed


def test_a_model_is_evaluated_and_rows_are_refined_where_the_whole_run_has_no_room() -> None:
    config = fine("rollout.actors=4", "rollout.num_gpus=1", "learner.num_workers=8", "learner.num_gpus=1")
    assert required_resources(stages(config, Scope.EVALUATE)) == (1, 1)
    assert required_resources(stages(config, Scope.REFINE)) == (1, 1)
    config.refine.actors = 3
    assert required_resources(stages(config, Scope.REFINE)) == (3, 3)
    config.refine.enabled = False
    assert required_resources(stages(config, Scope.REFINE)) == (0, 0)


def test_a_value_that_is_refused_is_told_with_the_file_that_set_it(workspace: Path) -> None:
    Path("base.yaml").write_text("extends: raft\nlearner:\n  lr: -1\nrollout:\n  top_p: high\n")
    Path("mine.yaml").write_text("extends: base.yaml\nlearner:\n  epochs: 3\n")
    for overrides, message in (
        ([], "base.yaml: rollout.top_p=high: takes a number"),
        (["rollout.top_p=1"], "base.yaml: learner.lr=-1.0: must be greater than 0"),
        (["rollout.top_p=2"], "rollout.top_p=2.0: must be greater than 0 and at most 1"),
        (["rollout.top_p=1", "learner.lr=1e-4", "learner.dropot=1"], "unknown key learner.dropot; did you mean"),
    ):
        with pytest.raises(ConfigError) as caught:
            settings.load("mine.yaml", overrides)
        assert str(caught.value).startswith(message)


@pytest.mark.parametrize(
    "override", ["learner.dropout=1", "learner.share_prompt=0", "learner.epochs=true", "compare.seeds=[true]"]
)
def test_a_number_is_not_taken_for_true_or_false_nor_the_other_way_round(override: str) -> None:
    assert re.match(rf"{override.partition('=')[0]}=\S+: takes ", refused(override))


def test_a_text_from_the_environment_is_a_number_where_the_key_takes_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RATE", "3e-4")
    assert fine("learner.lr=${oc.env:RATE}").learner.lr == 3e-4
    monkeypatch.setenv("RATE", "-3")
    assert refused("learner.lr=${oc.env:RATE}") == "learner.lr=${oc.env:RATE}: must be greater than 0"


def test_values_that_were_assigned_are_checked_as_those_that_were_read() -> None:
    config = fine()
    config.learner.zero_stage = 2
    check(config)
    config.learner.zero_stage = 4
    with pytest.raises(ConfigError, match=r"learner\.zero_stage=4: must be 0, 1, 2 or 3"):
        check(config)


def test_models_of_stage_1_are_named_in_files_and_overrides(workspace: Path) -> None:
    Path("mine.yaml").write_text(
        "extends: raft\nrefine:\n  fuser: big\n  models:\n    big:\n      base_url: http://localhost:8000/v1\n"
        "      model: qwen\n"
    )
    config = settings.load(
        "mine.yaml",
        ["refine.models.big.concurrency=4", "refine.models.small={path: random:tiny, actors: 2}", "data.train=x.jsonl"],
    )
    assert config.refine.models["big"] == RefineModelConfig(
        base_url="http://localhost:8000/v1", model="qwen", concurrency=4
    )
    assert config.refine.models["small"] == RefineModelConfig(path="random:tiny", actors=2)
    check(config)
    for text in (settings.to_yaml(config), explained(config)):
        Path("again.yaml").write_text(text)
        assert settings.load("again.yaml") == config
    assert "# NAME.api_key_env: The environment variable that holds the endpoint's key" in explained(config)


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("refine.models.big.bse_url=x", "unknown key refine.models.big.bse_url; did you mean base_url?"),
        ("refine.models.big.zzz=x", "unknown key refine.models.big.zzz; there are path, actors"),
        ("refine.models.big.actors=many", "refine.models.big.actors=many: takes a whole number"),
        ("refine.models.big.path.x=1", "unknown key refine.models.big.path.x"),
        ("refine.models.big=qwen", "refine.models.big=qwen: takes keys, such as {path: ...}"),
        ("refine.models=qwen", "refine.models=qwen: takes a mapping from names to sections"),
        ("refine.models.4b.path=x", "refine.models.4b: a name has letters"),
        ("refine.models.big={path: x, retries: -1}", "refine.models.big.retries=-1: must be at least 0"),
        ("refine.models.big={path: x, actors: 0}", "refine.models.big.actors=0: must be at least 1"),
        ("refine.max_workers=1", "refine.max_workers=1: below refine.workers=2"),
        ("refine.models.big={path: x, concurrency: 0}", "refine.models.big.concurrency=0: must be at least 1"),
        ("refine.models.big={path: x, timeout: 0}", "refine.models.big.timeout=0.0: must be greater than 0"),
    ],
)
def test_a_model_of_stage_1_that_is_amiss_is_told_by_its_key(override: str, message: str) -> None:
    assert message in refused(override)


def test_every_number_of_a_stage_1_model_has_a_range() -> None:
    numbers = [name for name, kind in hints(RefineModelConfig).items() if re.match(r".*\b(int|float)\b", str(kind))]
    assert len(numbers) == 10
    for name in numbers:
        assert f"refine.models.big.{name}=-1" in refused(f"refine.models.big={{path: x, {name}: -1}}")


@pytest.mark.parametrize("section", sorted({key.rpartition(".")[0] for key in keys()}))
def test_null_turns_no_section_off_and_is_refused(section: str) -> None:
    assert f"{section} is a section, not a key" in refused(f"{section}=null")


def test_a_rows_section_may_be_commented_out_but_not_null(tmp_path: Path) -> None:
    file = tmp_path / "own.yaml"
    text = "learner: {lora: {rank: 8}}\nrun:\n  overrides:\n    sft:\n      learner:\n        lora:"
    file.write_text(text)
    assert settings.for_method(settings.load(str(file)), "sft").learner.lora.rank == 8
    file.write_text(f"{text} null")
    with pytest.raises(ConfigError, match=r"learner\.lora is a section"):
        settings.for_method(settings.load(str(file)), "sft")


def test_pythons_none_names_no_file() -> None:
    optional = [key for key, kind in keys().items() if type(None) in get_args(kind)]
    assert "run.storage" in optional
    for key in optional:
        assert refused(f"{key}=None") == f"{key}=None: for no value write null"


@pytest.mark.parametrize(
    ("given", "source"),
    [
        (["learner.lora.alpha=${learner.lora.rank}", "compare.grid={learner.lora.rank: [8, 64]}"], "compare.grid"),
        (["learner.lora.alpha=${.rank}", "compare.overrides.sft.learner.lora.rank=64"], "compare.overrides.sft"),
        (["run.overrides.sft.learner.lora={rank: 64, alpha: '${learner.lora.rank}'}"], "run.overrides.sft"),
        (["learner.lora.alpha=${.rank}", "run.overrides.sft.learner.lora={rank: 64, alpha: '${.rank}'}"], None),
        (["learner.lora.alpha=${.rank}", "run.overrides.opd.learner.lora.rank=64"], None),
        (["run.dir=runs/${learner.lr}", "run.overrides.sft.learner.lr=${learner.lr}"], None),
    ],
)
def test_a_reference_that_would_not_follow_a_rows_value_is_refused(given: list[str], source: str | None) -> None:
    with pytest.raises(ConfigError, match=f"that {source} gives to learner.lora.rank") if source else nullcontext():
        settings.load("raft", ["learner.lora.rank=8", "run.baselines=[sft]", *given])


@pytest.mark.parametrize(
    "given",
    [
        "compare.overrides.big.refine.models.a.api_key=sk-SECRET",
        "refine.models=[{model: m, api_key: sk-SECRET}]",
        "refine.models.a={api_key:sk-SECRET}",
        "refine.models.a={openai_api_key:sk-SECRET}",
        "refine.models.a=api_key:sk-SECRET",
    ],
)
def test_an_api_key_is_refused_wherever_it_stands_and_not_shown(given: str) -> None:
    said = refused(given)
    assert "api_key: a config holds no API key" in said
    assert "SECRET" not in said


def test_aliases_may_bring_an_empty_section_and_are_refused_where_they_multiply(tmp_path: Path) -> None:
    file = tmp_path / "own.yaml"
    file.write_text("x-a: &a {lr: 0.1, lora: }\nlearner: {<<: *a}")
    assert settings.load(str(file)).learner.lr == 0.1
    levels = (f"x-{n + 1}: &a{n + 1} {{{', '.join(f'k{k}: *a{n}' for k in range(10))}}}" for n in range(12))
    file.write_text("\n".join(["x-0: &a0 {}", *levels]))
    with pytest.raises(ConfigError, match="not valid YAML"):
        settings.load(str(file))
