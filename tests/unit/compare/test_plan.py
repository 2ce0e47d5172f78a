"""Which trainings a comparison consists of, and what it refuses before anything starts, given models among it."""

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from adapter_fixture import save_adapter
from safetensors.torch import load_file, save_file

from raft_ray.compare.plan import (
    at_points,
    by_seeds,
    check_given,
    inherited,
    left_out,
    main_row,
    plan,
    same_trainings,
    unused_settings_notice,
)
from raft_ray.config import Config, Method, Target, settings
from raft_ray.errors import ConfigError, ModelError

RUN = Path("runs/all")


def _config(*overrides: str) -> Config:
    return settings.load("raft", ["data.train=train.jsonl", "data.test=test.jsonl", *overrides])


def test_every_method_with_every_seed_and_fapm_after_what_it_prunes() -> None:
    trainings = plan(_config("compare.methods=[fapm,sft,raft]", "compare.seeds=[3,4]"), RUN)
    assert [one.name for one in trainings] == [
        "sft/seed3",
        "raft/seed3",
        "fapm/seed3",
        "sft/seed4",
        "raft/seed4",
        "fapm/seed4",
    ]
    assert trainings[1].folder == RUN / "methods" / "raft" / "seed3"
    made = trainings[1].config
    assert (made.distill.method, made.run.seed, made.run.dir) == (Method.raft, 3, str(trainings[1].folder))
    assert trainings[2].config is None


def test_a_row_may_be_a_method_with_other_settings() -> None:
    config = _config(
        "compare.methods=[sft,refined,fixed]",
        "compare.overrides={sft: {learner: {lr: 1e-4}}, refined: {distill: {method: sft, target: fused}}, "
        "fixed: {distill: {method: raft, balance: fixed, fixed_lambda: 0.1}}}",
    )
    sft, refined, fixed = (one.config for one in plan(config, RUN))
    assert (sft.distill.method, sft.learner.lr, sft.distill.target) == (Method.sft, 1e-4, Target.auto)
    assert (refined.distill.method, refined.distill.target, refined.learner.lr) == (Method.sft, Target.fused, 5e-6)
    assert (fixed.distill.balance.value, fixed.distill.fixed_lambda) == ("fixed", 0.1)
    # The plan leaves the config as it was, so that it can be made again.
    assert plan(config, RUN) == plan(config, RUN)


def test_a_row_may_say_that_it_has_none_of_the_runs_overrides() -> None:
    config = _config("run.overrides.sft.learner.lr=1", "compare.methods=[sft]", "compare.overrides={sft: {}}")
    (sft,) = plan(config, RUN)
    assert sft.config.learner.lr == 5e-6


def test_the_rows_of_the_configs_own_method_have_its_target() -> None:
    rows = "compare.overrides={fixed: {distill: {method: raft, balance: fixed}}}"
    config = _config("distill.target=rewrite", "compare.methods=[sft,raft,fixed]", rows)
    targets = [one.config.distill.target for one in plan(config, RUN)]
    assert targets == [Target.auto, Target.rewrite, Target.rewrite]


def test_a_grid_trains_every_row_at_every_point() -> None:
    config = _config(
        "compare.methods=[sft,fapm]",
        "compare.seeds=[0,1]",
        "compare.grid={learner.lr: [1e-4, 0.0002], learner.max_steps: [5, 10]}",
    )
    trainings = plan(config, RUN)
    assert len(trainings) == 2 * 4 * 2
    first = trainings[0]
    assert first.name == "sft/lr=0.0001,max_steps=5/seed0"
    assert first.folder == RUN / "methods" / "sft" / "lr=0.0001,max_steps=5" / "seed0"
    assert (first.config.learner.lr, first.config.learner.max_steps) == (1e-4, 5)
    points = [one.point for one in trainings if one.row == "fapm" and one.seed == 1]
    assert points == [f"lr={lr},max_steps={steps}" for lr in ("0.0001", "0.0002") for steps in (5, 10)]
    for place, one in enumerate(trainings):
        if one.row == "fapm":
            assert ("sft", one.point, one.seed) in [(t.row, t.point, t.seed) for t in trainings[:place]]


def test_a_grid_goes_into_sections_of_sections() -> None:
    keys = ("compare.methods=[sft]", "compare.seeds=[0]", "compare.overrides.sft.distill.rehearsal.rows=2")
    trainings = plan(_config(*keys, "compare.grid={distill.rehearsal.weight: [1, 4]}"), RUN)
    found = [(one.point, one.config.distill.rehearsal.rows, one.config.distill.rehearsal.weight) for one in trainings]
    assert found == [("rehearsal.weight=1", 2, 1), ("rehearsal.weight=4", 2, 4)]


def test_no_row_is_trained_again_for_a_key_that_it_does_not_use() -> None:
    grid = "compare.grid={learner.lr: [1], distill.top_k: [8, 16]}"
    names = [one.name.removesuffix("/seed0") for one in plan(_config("compare.methods=[sft,fapm,raft]", grid), RUN)]
    assert names == ["sft/lr=1", "raft/lr=1,top_k=8", "raft/lr=1,top_k=16", "fapm/lr=1"]


@pytest.mark.parametrize("key", ["distill.fixed_lambda", "distill.rehearsal.weight"])
def test_a_grid_over_a_key_that_no_row_uses_is_refused(key: str) -> None:
    with pytest.raises(ConfigError, match=f"^compare.grid.{key}: no row of compare.methods uses this key"):
        plan(_config(f"compare.grid={{{key}: [1, 2]}}"), RUN)


def test_what_belongs_to_a_method_that_is_no_row_is_told() -> None:
    def note(*keys: str) -> str | None:
        config = _config(*keys)
        return unused_settings_notice(config, [one.config for one in plan(config, RUN)])

    assert note("compare.methods=[sft,opd]") is None
    assert note("compare.methods=[sft,raft]", "distill.rehearsal.rows=4") is None
    told = note("compare.methods=[sft,opd]", "distill.rehearsal.rows=4")
    assert told.startswith("distill.rehearsal.rows=4: only for distill.method=raft")


def test_rows_that_are_not_what_their_names_say_are_told() -> None:
    keys = ["distill.method=sft", "distill.rehearsal.rows=4", "distill.rehearsal.kind=replay_kl"]
    config = settings.load("baselines", [*keys, "compare.methods=[sft,dft,asft,rehearsal,raft]"])
    trainings = plan(config, RUN)
    assert inherited(config, trainings) == {"rows with distill.rehearsal.rows=4": "sft, dft, rehearsal"}
    (note,) = same_trainings(trainings)
    assert note.startswith("sft, rehearsal: these rows are the same training")


def test_all_baselines_differ_and_can_be_watched() -> None:
    config = settings.load("baselines", ["eval.every=5"])
    trainings = plan(config, RUN)
    assert (inherited(config, trainings), same_trainings(trainings)) == ({}, [])


def test_another_source_than_sft_is_named_in_the_points_made_of_it() -> None:
    keys = ["compare.methods=[sft,raft,fapm,wise]", "compare.source=raft", "compare.alphas=[0.5]"]
    derived = {one.name: one.source.name for one in plan(_config(*keys), RUN) if one.source}
    assert derived == {"fapm/of=raft/seed0": "raft/seed0", "wise/of=raft,alpha=0.5/seed0": "raft/seed0"}


def test_wise_makes_a_point_of_every_alpha() -> None:
    trainings = plan(_config("compare.methods=[wise,sft]", "compare.alphas=[0,0.5]"), RUN)
    assert [one.name for one in trainings] == ["sft/seed0", "wise/alpha=0/seed0", "wise/alpha=0.5/seed0"]
    assert [one.alpha for one in trainings] == [None, 0, 0.5]
    assert trainings[1].source == trainings[2].source == trainings[0]


def test_the_preset_of_baselines_makes_the_rows_that_its_comments_name() -> None:
    made = {one.row: one.config for one in plan(settings.load("baselines", []), RUN) if one.config}
    used = {
        name: (
            config.plan.uses_distillation,
            config.plan.needs_teacher,
            config.plan.uses_given_trajectories,
            config.keeps_answers,
        )
        for name, config in made.items()
    }
    assert used == {
        "sft": (False, False, False, False),
        "sdft": (False, False, False, False),
        "opd": (True, True, False, False),
        "dft": (False, False, False, False),
        "asft": (True, True, True, False),
        "eaft": (False, False, False, False),
        "replay_ce": (False, False, False, True),
        "replay": (False, True, True, True),
        "rehearsal": (False, True, False, False),
        "raft": (True, True, False, False),
    }


def test_a_described_row_may_be_left_out_and_is_named() -> None:
    config = settings.load("ablations", ["compare.methods=[sft,raft,refined]"])
    assert [training.row for training in plan(config, RUN)] == ["sft", "raft", "refined"]
    assert left_out(config.compare) == [
        "fixed_0_1",
        "fixed_1",
        "capped",
        "tau_0",
        "tau_1",
        "t_1",
        "t_1_8",
        "k_64",
        "k_256",
    ]


def test_the_ablations_differ_from_raft_in_what_their_names_say() -> None:
    trainings = {training.row: training for training in plan(settings.load("ablations", []), RUN)}
    assert {name for name, one in trainings.items() if one.refines} == {"tau_0", "tau_1"}
    made = {name: one.config for name, one in trainings.items() if one.config}
    main = made["raft"]
    assert (made["refined"].distill.method, made["refined"].distill.target) == (Method.sft, Target.fused)
    changed = {
        name: [
            (section, key, value)
            for section in ("refine", "distill", "learner", "rollout", "teacher")
            for key, value in vars(getattr(config, section)).items()
            if value != getattr(getattr(main, section), key)
        ]
        for name, config in made.items()
        if name not in ("sft", "refined")
    }
    assert changed == {
        "raft": [],
        "fixed_0_1": [("distill", "balance", "fixed"), ("distill", "fixed_lambda", 0.1)],
        "fixed_1": [("distill", "balance", "fixed")],
        "capped": [("distill", "max_lambda", 1.0)],
        "tau_0": [("refine", "tau", 0.0)],
        "tau_1": [("refine", "tau", 1.0)],
        "t_1": [("distill", "temperature", 1.0)],
        "t_1_8": [("distill", "temperature", 1.8)],
        "k_64": [("distill", "top_k", 64)],
        "k_256": [("distill", "top_k", 256)],
    }
    assert made["fixed_1"].distill.fixed_lambda == 1.0


def test_the_seeds_beyond_the_grids_train_chosen_points_and_what_is_derived_there() -> None:
    config = _config(
        "compare.methods=[sft,fapm,wise,raft]",
        "compare.alphas=[0,0.5]",
        "compare.seeds=[3,1,2]",
        "compare.grid={learner.lr: [1, 2]}",
        "compare.grid_seeds=1",
    )
    trainings = plan(config, RUN)
    whole, others = by_seeds(trainings, config.compare)
    assert {one.seed for one in whole} == {3}
    assert len(whole) == 10
    points = {f"lr={lr},alpha={alpha}" for lr in (1, 2) for alpha in (0, 0.5)}
    assert {one.point for one in whole if one.row == "wise"} == points
    chosen = {"base": "", "sft": "lr=1", "fapm": "lr=2", "wise": "lr=1,alpha=0.5", "raft": "lr=2"}
    rows = ("sft/lr=1", "sft/lr=2", "raft/lr=2", "wise/lr=1,alpha=0.5", "fapm/lr=2")
    assert [one.name for one in at_points(others, chosen)] == [f"{row}/seed{seed}" for seed in (1, 2) for row in rows]
    everything = replace(config.compare, grid_seeds=None)
    assert by_seeds(trainings, everything) == (trainings, [])


REFUSED = """
compare.methods=[] | compare.methods is empty
compare.seeds=[] | compare.seeds is empty
compare.seeds=[1,1] | compare.seeds=[1, 1]: lists a value twice
compare.seeds=[-1] | compare.seeds=[-1]: must be at least 0
compare.alphas=[2] | compare.alphas=[2]: must be between 0 and 1
compare.methods=[fapm,raft] | fapm prunes the model of sft; name sft as well
eval.enabled=false | eval.enabled=false: there is nothing to compare
compare.methods=[sft,../out] | compare.methods: '../out' cannot be the name of a row (it names a folder
compare.methods=[sft,'a/b'] | compare.methods: 'a/b' cannot be the name of a row
compare.methods=[sft,'..'] | compare.methods: '..' cannot be the name of a row
compare.methods=[sft,'=1+1'] | compare.methods: '=1+1' cannot be the name of a row
compare.methods=[sft,base] | compare.methods: 'base' cannot be the name of a row (the base is a row
compare.overrides={../out: {distill: {method: sft}}} | compare.overrides: '../out' cannot be the name
compare.grid={teacher.template: [../../a.txt, b.txt]} | compare.grid.teacher.template: '../../a.txt' cannot
compare.methods=[sft,raftt] | raftt is not a method (sft, replay, sdft, opd, raft, fapm, wise); say what it trains
compare.models={sft: [a]} | compare.models.sft: is the name of a row that trains; choose another
compare.models={theirs: []} | compare.models.theirs: is empty; name a folder per seed
compare.models={'a/b': [c]} | compare.models: 'a/b' cannot be the name of a row
compare.overrides={opt: {}} | compare.overrides.opt: no such row
compare.overrides={own: {distill: 3}} | compare.overrides.own: no such row
compare.overrides={own: {distill: {method: raft, top_kk: 3}}} | compare.overrides.own: unknown key
compare.overrides={fapm: {learner: {lr: 1}}} | fapm trains nothing; set compare.sparsity
compare.methods=[sft,wise] compare.overrides={wise: {learner: {lr: 1}}} | wise trains nothing; set compare.alphas
compare.methods=[wise,raft] | wise interpolates the model of sft; name sft as well
compare.methods=[sft,wise] compare.source=raft | wise interpolates the model of raft; name raft as well
compare.methods=[sft,fapm,wise] compare.source=fapm | compare.source=fapm: is not a row that trains
compare.methods=[sft,raft] compare.source=raft | compare.source=raft: is for fapm and wise; name one
compare.methods=[sft,wise] compare.alphas=[] | compare.alphas is empty; name at least one
compare.alphas=[0.5,0.5] | compare.alphas=[0.5, 0.5]: lists a value twice
compare.overrides={sft: 3} | compare.overrides.sft: must hold sections
compare.overrides={sft: {data: {limit: 3}}} | compare.overrides.sft.data: cannot differ
refine.enabled=false compare.overrides={raft: {refine: {tau: 0.9}}} | raft.refine: refine.enabled=false
compare.overrides={sft: {refine: {tau: 0.9}}} | sft.refine: it trains on gold answers; leave one of them out
compare.overrides={sft: {learner: {lrr: 1}}} | compare.overrides.sft: unknown key learner.lrr
compare.overrides={sft: {learner: {lr: -1}}} | compare.overrides.sft: learner.lr=-1.0: must be
compare.overrides.raft.teacher.template=no.txt | compare.overrides.raft: teacher.template=no.txt: no such prompt file
compare.overrides={sft: {distill: {method: raft}}} | give the row another name than that of a method
compare.grid={lr: [1]} | compare.grid.lr: name a key that methods are trained with, such as learner.lr
compare.grid={run.seed: [1]} | compare.grid.run.seed: name a key
compare.grid={learner.lr: 1e-4} | compare.grid.learner.lr=0.0001: must be a list of values
compare.grid={learner.lr: []} | must be a list of values
compare.grid={learner.lr: [1, 1.0]} | compare.grid.learner.lr=[1, 1.0]: lists a value twice
compare.grid={learner.lr.x: [1]} | unknown key learner.lr.x
compare.grid={learner.lrr: [1]} | unknown key learner.lrr
compare.grid={learner.lr: [-1]} | learner.lr=-1.0: must be greater than 0
compare.grid={learner.lr: [1]} compare.overrides.sft.learner.lr=1 | .sft.learner.lr: compare.grid names its values
"""
"""Keys of a config, and what is said of them."""


@pytest.mark.parametrize("line", REFUSED.strip().splitlines())
def test_what_cannot_be_compared_is_refused(line: str) -> None:
    keys, message = line.split(" | ")
    with pytest.raises(ConfigError) as caught:
        plan(_config(*re.split(r" (?=compare\.)", keys)), RUN)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("overrides", "main"),
    [
        ([], "raft"),
        (["compare.methods=[sft,opd]"], "opd"),
        (["compare.methods=[sft]"], "sft"),
        (["compare.methods=[sft,opd]", "distill.method=sft"], "sft"),
        (["compare.methods=[opd,sft]"], "opd"),
        (["compare.methods=[mine]", "compare.overrides={mine: {distill: {method: sft}}}"], "mine"),
    ],
)
def test_the_main_row_is_the_configs_method_or_the_first_beside_sft(overrides: list[str], main: str) -> None:
    assert main_row(_config(*overrides)) == main


@pytest.fixture
def copied(tiny_model: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(tiny_model, tmp_path / "copied"))


def _check(folder: object, tiny_model: Path) -> None:
    config = settings.load("raft", ["data.train=t.jsonl", f"model.path={tiny_model}"])
    config.compare.models = {"theirs": [str(folder)]}
    check_given(config, str(tiny_model))


def test_a_given_row_comes_first_with_a_seed_for_each_folder_and_with_the_grids_seeds() -> None:
    keys = ["compare.methods=[sft]", "compare.seeds=[3,4]", "compare.grid_seeds=1", "compare.models={theirs: [a, b]}"]
    config = settings.load("raft", ["data.train=t.jsonl", *keys])
    trainings = plan(config, Path("run"))
    assert [one.name for one in trainings] == ["theirs/seed0", "theirs/seed1", "sft/seed3", "sft/seed4"]
    assert [one.model for one in trainings[:2]] == [Path("a"), Path("b")]
    first, others = by_seeds(trainings, config.compare)
    assert [one.name for one in first] == ["theirs/seed0", "theirs/seed1", "sft/seed3"]
    assert [one.name for one in others] == ["sft/seed4"]


def test_a_model_that_fits_passes(copied: Path, tiny_model: Path) -> None:
    _check(copied, tiny_model)


def _without_weights(folder: Path) -> None:
    (folder / "model.safetensors").unlink()


def _another_parameter(folder: Path) -> None:
    file = folder / "model.safetensors"
    save_file({**load_file(file), "model.extra": torch.zeros(1)}, file, metadata={"format": "pt"})


def _another_vocabulary(folder: Path) -> None:
    file = folder / "tokenizer.json"
    tokenizer = json.loads(file.read_text())
    words = tokenizer["model"]["vocab"]
    first, second = list(words)[-2:]
    words[first], words[second] = words[second], words[first]
    file.write_text(json.dumps(tokenizer))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (shutil.rmtree, r"compare\.models\.theirs: .*copied"),
        (_without_weights, r"compare\.models\.theirs: .*copied: no \*\.safetensors weights"),
        (_another_parameter, r"compare\.models\.theirs: .*copied.*model\.extra"),
        (_another_vocabulary, r"compare\.models\.theirs: .*copied: its vocabulary"),
    ],
)
def test_a_model_that_does_not_fit_is_refused_by_row_and_folder(
    damage: object, message: str, copied: Path, tiny_model: Path
) -> None:
    assert callable(damage)
    damage(copied)
    with pytest.raises(ModelError, match=message) as caught:
        _check(copied, tiny_model)
    assert "\n" not in str(caught.value)


def test_an_adapter_is_given_on_the_model_of_the_comparison(tiny_model: Path, tmp_path: Path) -> None:
    adapter = save_adapter(tiny_model, tmp_path / "adapter")
    _check(adapter, tiny_model)
    config = settings.load("raft", ["data.train=t.jsonl", f"model.path={tiny_model}", f"model.adapter={tmp_path}/own"])
    config.compare.models = {"theirs": [str(adapter)]}
    training = plan(config, tmp_path)[0]
    assert training.given == f"{tiny_model} + {adapter}"
    (adapter / "adapter_model.safetensors").unlink()
    with pytest.raises(ModelError, match=r"^compare\.models\.theirs: .*adapter: there is no adapter_model"):
        _check(adapter, tiny_model)


def test_a_variant_of_the_configs_method_is_the_main_row_before_another_method() -> None:
    own = "compare.overrides={mine: {distill: {method: raft, top_k: 8}}}"
    assert main_row(_config("compare.methods=[sft,opd,mine]", own)) == "mine"


@pytest.mark.parametrize(
    "grid",
    [
        "distill.rehearsal.rows: [2, 4]",
        "distill.loss: [ce, dft]",
        "distill.target: [gold, fused]",
    ],
)
def test_a_grid_of_variants_leaves_the_other_methods_what_their_names_say(grid: str) -> None:
    trainings = plan(_config("compare.methods=[sft,opd,raft]", f"compare.grid={{{grid}}}"), RUN)
    assert [one.row for one in trainings] == ["sft", "opd", "raft", "raft"]
    for one in trainings[:2]:
        assert one.config.distill == settings.as_named(one.config.distill)


def test_the_overrides_of_a_baseline_reach_no_row_and_are_warned_of(tmp_path, capsys):
    (training,) = plan(settings.load("smoke", ["compare.methods=[sft]", "run.overrides.sft.learner.lr=1"]), tmp_path)

    assert training.config.learner.lr == 1e-3
    assert "set compare.overrides.sft to the same" in capsys.readouterr().err
