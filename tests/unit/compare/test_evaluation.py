"""The comparison's evaluation: once for all models, one at a time where one cannot be evaluated, and only what is
missing when it is resumed."""

import json
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from own_config import on_rows
from plain_comparison import compare, evaluation
from rich.console import Console

from actors import compare as module
from actors.evaluate import evaluation as evaluation_module
from actors.run import run
from actors.runtime.progress import Bars
from raft_ray.checks.preflight import Prepared
from raft_ray.compare.output import write_comparison
from raft_ray.compare.plan import plan
from raft_ray.config import Config, Dtype, settings
from raft_ray.data import Row
from raft_ray.errors import ConfigError, ModelError, RaftError
from raft_ray.models import model_identity
from raft_ray.report import page
from raft_ray.report.inputs import Run
from raft_ray.runs.trained import Trained
from raft_ray.storage.open_evaluation import awaited_models

FOLDERS = {"base": "b", "sft/seed0": "s", "raft/seed0": "r"}


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[list[str]]:
    """The models of each evaluation that was asked for; one named `bad` cannot be evaluated."""
    calls: list[list[str]] = []

    def evaluate(
        models: dict[str, str], config: Config, rows: None, progress: Any, base_answers: Path, *_: Any
    ) -> dict[str, Any]:
        calls.append(list(models))
        asked = [name for name in models if name != "base" or not base_answers.exists()]
        base_answers.write_text("[]")
        if "bad" in models.values():
            raise ModelError("bad: its parameters are not those of b")
        return {name: {"identity": model_identity(models[name]), "call": len(calls)} for name in asked}

    monkeypatch.setattr(evaluation_module, "evaluate_models", evaluate)
    return calls


def _evaluate(folders: dict[str, str], run_dir: Path) -> tuple[dict[str, Any], dict[str, str]]:
    prepared = Prepared(folders["base"], 0, None, None)
    with Bars(Console(quiet=True)) as bars:
        known = module._measured_before([], folders["base"], run_dir)
        work = module._Work(settings.load("smoke", [f"run.dir={run_dir}"]), prepared, bars, run_dir, [], known)
        work.folders = folders
        work._evaluate()
        return work.evaluated, work.failed


def test_all_models_are_evaluated_together(asked: list[list[str]], tmp_path: Path) -> None:
    blocks, failed = _evaluate(FOLDERS, tmp_path)
    assert asked == [list(FOLDERS)]
    assert list(blocks) == list(FOLDERS)
    assert failed == {}
    assert json.loads((tmp_path / "eval.json").read_text())["methods"] == blocks
    assert awaited_models(tmp_path) == []


def test_a_model_that_cannot_be_evaluated_loses_none_of_the_others(asked: list[list[str]], tmp_path: Path) -> None:
    blocks, failed = _evaluate({**FOLDERS, "opd/seed0": "bad"}, tmp_path)
    # The base too, whose answers the failed evaluation had left.
    assert set(blocks) == set(FOLDERS)
    assert asked[1:] == [["base"], *(["base", name] for name in ("sft/seed0", "raft/seed0", "opd/seed0"))]
    assert failed == {"opd/seed0": "bad: its parameters are not those of b"}


def test_without_the_base_nothing_is_evaluated(asked: list[list[str]], tmp_path: Path) -> None:
    with pytest.raises(RaftError, match="base: bad: its parameters"):
        _evaluate({**FOLDERS, "base": "bad"}, tmp_path)
    assert asked == [[*FOLDERS], ["base"]]


def test_a_training_that_fails_leaves_nothing_of_the_model_before_it(asked: list[list[str]], tmp_path: Path) -> None:
    _evaluate(FOLDERS, tmp_path)
    with Bars(Console(quiet=True)) as bars:
        prepared: Any = SimpleNamespace(folder="b", test=None)
        (known := module._measured_before([], FOLDERS["base"], tmp_path)).pop("raft/seed0")
        work = module._Work(Config(), prepared, bars, tmp_path, [], known)  # type: ignore[arg-type]
        work.failed["raft/seed0"] = "it diverged"
        work._evaluate()
    assert "raft/seed0" not in json.loads((tmp_path / "eval.json").read_text())["methods"]


def test_a_resumed_comparison_evaluates_what_is_missing(asked: list[list[str]], tmp_path: Path) -> None:
    before, _ = _evaluate(FOLDERS, tmp_path)
    blocks, _ = _evaluate({**FOLDERS, "opd/seed0": "o"}, tmp_path)
    assert asked[1:] == [["base", "opd/seed0"]]
    assert {name: blocks[name] for name in before} == before, "the base was asked anew"
    assert "opd/seed0" in blocks
    _evaluate({**FOLDERS, "opd/seed0": "o"}, tmp_path)
    assert len(asked) == 2


@pytest.mark.parametrize(("gone", "kept"), [("sft", "raft"), ("raft", "sft")])
def test_what_was_derived_goes_with_its_source_whichever_is_named_today(gone: str, kept: str, tmp_path: Path) -> None:
    keys = ["compare.methods=[sft,raft,fapm,wise]", "compare.grid={learner.lr: [1e-4]}"]
    of = {row: plan(settings.load("smoke", [*keys, f"compare.source={row}"]), tmp_path) for row in (gone, kept)}
    folders = {one.name: one.model for one in (*of[gone], *of[kept])}
    for folder in folders.values():
        folder.mkdir(parents=True)
    blocks = {name: {"identity": model_identity(str(at))} for name, at in (folders | {"base": "random:tiny"}).items()}
    (tmp_path / "eval.json").write_text(json.dumps({"main": "raft", "methods": blocks}))
    shutil.rmtree(tmp_path / "methods" / gone)
    left = module._measured_before(of[kept], "random:tiny", tmp_path)
    assert set(left) == {"base", *(one.name for one in of[kept] if one.row != gone)}


def test_a_model_that_is_gone_or_another_is_evaluated_anew_and_what_was_derived_of_it_too(tmp_path: Path) -> None:
    keys = ["compare.methods=[sft,fapm,wise,raft]", f"compare.models={{given: ['{tmp_path}/given']}}"]
    config = settings.load("smoke", [*keys, f"run.dir={tmp_path}"])
    trainings = plan(config, tmp_path)
    (tmp_path / "given").mkdir()
    for training in trainings:
        training.model.mkdir(parents=True, exist_ok=True)
    # Derived models that were not evaluated are made anew: their sparsity may have changed since.
    assert module._measured_before(trainings, "random:tiny", tmp_path) == {}
    assert [one.row for one in trainings if one.model.exists()] == ["given", "sft", "raft"]
    for training in trainings:
        training.model.mkdir(parents=True, exist_ok=True)
    folders = {"base": "random:tiny"} | {training.name: str(training.model) for training in trainings}
    blocks = {name: {"identity": model_identity(folder)} for name, folder in folders.items()} | {"other/seed0": {}}
    (tmp_path / "eval.json").write_text(json.dumps({"main": "raft", "methods": blocks}))

    def kept(base: str = "random:tiny") -> set[str]:
        return set(module._measured_before(trainings, base, tmp_path))

    assert kept() == set(blocks)
    # Also where their rows are left out: of a model that is trained anew already, and of one that is gone.
    (other := tmp_path / "methods/sft/seed0/model/config.json").write_text("another model")
    left_out = [one for one in trainings if not one.source]
    assert "fapm/seed0" not in module._measured_before(left_out, "random:tiny", tmp_path)
    shutil.rmtree(other.parent)
    assert "fapm/seed0" not in module._measured_before(left_out, "random:tiny", tmp_path)
    assert kept() == {"base", "given/seed0", "raft/seed0", "other/seed0"}
    assert not (tmp_path / "methods/fapm/seed0").exists()
    assert not (tmp_path / "methods/wise/alpha=0.5/seed0").exists()
    assert (tmp_path / "methods/raft/seed0/model").exists()
    (tmp_path / "given/config.json").write_text("another model")
    assert kept() == {"base", "raft/seed0", "other/seed0"}
    assert kept(base=str(tmp_path / "given")) == set()


def test_a_comparison_says_of_which_step_chosen_weights_are_and_how_to_ask_judges_again(tmp_path: Path) -> None:
    Trained(60, "rows", {}, weights_of=20, why="the most accurate").write(tmp_path)
    judges = {"judges": {"strong": {"failures": {"failed": 3, "not_json": 1}, "answered": 0, "usage": {}}}}
    blocks = {name: evaluation([True, False], 0.1) for name in ("base", "sft", "raft")}
    comparison = compare({name: [block] for name, block in blocks.items()})
    blocks["sft"] |= evaluation_module.described(str(tmp_path)) | {"open": judges}
    write_comparison(Run(tmp_path, "raft", None), comparison, {}, {}, blocks)
    for kind in ("md", "html"):
        text = (tmp_path / f"compare.{kind}").read_text()
        assert "SFT has the weights of step 20: the most accurate." in text
        assert text.count("has the weights of") == 1
        assert "Requests to judges that got no answer: 3; remove eval.json" in text


def test_what_was_derived_of_a_model_fails_with_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Such as one that was trained on other rows than there are now."""

    def trained(*_: Any) -> str:
        raise ModelError("trained on other rows")

    monkeypatch.setattr(module, "train_method", trained)
    config = settings.load("smoke", ["compare.methods=[sft,fapm]", f"run.dir={tmp_path}"])
    prepared: Any = SimpleNamespace(folder="b")
    with Bars(Console(quiet=True)) as bars:
        work = module._Work(config, prepared, bars, tmp_path, [], {})  # type: ignore[arg-type]
        for training in plan(config, tmp_path):
            training.model.mkdir(parents=True)
            work._train(training)
    assert work.failed == {
        "sft/seed0": "trained on other rows",
        "fapm/seed0": "fapm prunes the model of sft, which failed",
    }


@pytest.mark.parametrize("fails", [False, True])
def test_a_row_with_a_stage_1_of_its_own_trains_on_its_own_rows_and_fails_alone(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, fails: bool
) -> None:
    def refined_rows(config: Config, prepared: Any, bars: Any, run_dir: Path, name: str) -> list[str]:
        if fails:
            raise ModelError("no rewriter")
        return [f"{name} by {config.run.seed}"]

    def trained(config: Config, prepared: Any, rows: list[str], bars: Any, root: Path, place: Path, name: str) -> str:
        trained_on[name] = rows
        return f"model of {name}"

    trained_on: dict[str, list[str]] = {}
    monkeypatch.setattr(module, "refined_rows", refined_rows)
    monkeypatch.setattr(module, "train_method", trained)
    monkeypatch.setattr(module, "locate", lambda *_: SimpleNamespace(clear=lambda: None))
    own = "compare.overrides={strict: {refine: {tau: 0.9}, distill: {method: sft, target: fused}}}"
    config = settings.load("smoke", ["compare.methods=[sft,strict]", "compare.seeds=[0,1]", "run.seed=7", own])
    prepared: Any = SimpleNamespace(folder="b")
    with Bars(Console(quiet=True)) as bars:
        work = module._Work(config, prepared, bars, tmp_path, ["main"], {})  # type: ignore[list-item]
        for training in plan(config, tmp_path):
            work._train(training)
    sft = {f"sft/seed{seed}": ["main"] for seed in (0, 1)}
    assert trained_on == sft | ({} if fails else {f"strict/seed{seed}": ["refined-strict by 7"] for seed in (0, 1)})
    assert work.failed == ({"strict": "no rewriter"} if fails else {})
    assert work.folders == {"base": "b"} | {name: f"model of {name}" for name in trained_on}


def test_a_comparison_needs_no_answers_for_a_method_that_it_leaves_out(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Such as RAFT's fused ones, where the config is RAFT's and SFT alone is trained."""

    def started(*_: Any, **__: Any) -> None:
        raise RaftError("it starts")

    monkeypatch.setattr(module, "running", started)
    keys = ["distill.target=auto", "compare.methods=[sft]", f"run.dir={tmp_path}/run"]
    with pytest.raises(RaftError, match="it starts"):
        module.compare(on_rows(tmp_path, [{"prompt": "What?", "answer": "This."}], *keys))


def test_a_comparison_on_several_data_sets_names_each(tmp_path: Path) -> None:
    facts = module._facts(settings.load("smoke", ["data.train=[a.jsonl, b.csv]"]), 4, 0)
    comparison = compare({"sft": [evaluation([True, False], 0.1)]})
    write_comparison(Run(tmp_path, "sft", None), comparison, {}, facts, {})
    assert "\n- data: a.jsonl, b.csv\n" in (tmp_path / "compare.md").read_text()


@pytest.mark.parametrize("dtype", [Dtype.float32, Dtype.bfloat16])
def test_pages_name_the_precision_that_the_machine_chose(
    dtype: Dtype, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(settings, "of_cpu", lambda: dtype)
    config = settings.load("smoke", ["model.dtype=auto"])
    assert module._facts(config, 4, 0)["precision"] == dtype.value
    assert page.facts(Run(tmp_path, "sft", asdict(config)))["Precision"] == dtype.value


def test_a_comparison_says_what_its_derived_rows_are_made_of() -> None:
    keys = ["compare.methods=[sft,raft,wise,fapm]", "compare.source=raft", "compare.alphas=[0.5,0.75]"]
    facts = module._facts(settings.load("smoke", keys), 4, 0)
    assert (facts["WiSE-FT"], facts["FAPM"]) == ("of RAFT, α 0.5, 0.75", "of RAFT, sparsity 0.9")
    assert not {"WiSE-FT", "FAPM"} & module._facts(settings.load("smoke", ["compare.methods=[sft]"]), 4, 0).keys()


@pytest.mark.parametrize("start", [run, module.compare])
def test_rows_that_are_refined_already_are_not_refined_again(start: Any, tmp_path: Path) -> None:
    keys = ["refine.enabled=true", "distill.target=auto", f"run.dir={tmp_path}/run"]
    with pytest.raises(ConfigError, match=r"data\.train=.*: its rows are refined already; set refine\.enabled=false"):
        start(on_rows(tmp_path, [{"prompt": "What?", "answer": "This.", "fused": "This it is."}], *keys))


def _compared(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, broken: Callable[[str], bool], *keys: str, questions: int = 0
) -> tuple[Run, dict[str, Any], bool]:
    """What the page of a comparison shows, and whether there was a stage 1. Trainings and evaluations are stand-ins, of
    which those of `broken` names fail; `raft` is one where all of that row's do."""

    def trained(config: Config, prepared: Any, rows: Any, bars: Any, root: Path, place: Path, name: str) -> str:
        place.mkdir(parents=True)
        (place / "metrics.jsonl").write_text(json.dumps({"step": 0, "sft_loss": config.run.seed}) + "\n")
        if broken(name):
            raise ModelError("it died")
        return name

    def evaluate(models: dict[str, str], *_: Any) -> dict[str, Any]:
        if any(broken(f"evaluation of {name}") for name in models):
            raise ModelError("it died")
        return {name: evaluation([True, False] * max(1, questions // 2), 0.1) for name in models}

    rows = [Row(index, 1, [{"role": "user", "content": "What?"}], "It.", ["It."]) for index in range(questions)]
    prepared = SimpleNamespace(notes=[], folder="b", test=rows or None, train=[], earlier=None)
    pages: list[Any] = []
    refined: list[Any] = []
    monkeypatch.setattr(module, "checked_plan", lambda *_, **__: prepared)
    monkeypatch.setattr(module, "running", lambda *_, **__: nullcontext((Bars(Console(quiet=True)), tmp_path)))
    monkeypatch.setattr(module, "refined_rows", lambda *given: refined.append(given) or [])
    monkeypatch.setattr(module, "train_method", trained)
    monkeypatch.setattr(module._Work, "_derive", lambda _, training: training.name)
    monkeypatch.setattr(module, "locate", lambda *_: SimpleNamespace(clear=lambda: None))
    monkeypatch.setattr(evaluation_module, "evaluate_models", evaluate)
    monkeypatch.setattr(module, "track_evaluations", lambda *_: [])
    monkeypatch.setattr(module, "write_comparison", lambda *given: pages.append(given))
    with pytest.raises(RaftError, match="raft failed, which") if broken("raft") else nullcontext():
        module.compare(settings.load("smoke", ["eval.ifeval_rows=0", f"run.dir={tmp_path}", *keys]))
    return *pages[0][:2], bool(refined)


@pytest.mark.parametrize("missing", ["raft/seed0", "raft"])
def test_curves_are_of_a_seed_that_was_evaluated_and_a_comparison_without_its_main_row_has_failed(
    missing: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Not of one that died after a few steps."""
    keys = ["compare.methods=[sft,raft]", "compare.seeds=[0,1]", "data.test=null"]
    run, comparison, refined = _compared(monkeypatch, tmp_path, lambda name: name.startswith(missing), *keys)
    assert refined
    found = {name: lines[0]["sft_loss"] for name, lines in run.metrics.items()}
    assert found == {"sft": 0, "raft": 1} if missing == "raft/seed0" else {"sft": 0}
    assert ("raft" in comparison["methods"]) == (missing == "raft/seed0")


def test_the_base_is_not_evaluated_where_all_trainings_failed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with pytest.raises(RaftError, match="no method could be compared: sft/seed0: it died"):
        _compared(monkeypatch, tmp_path, lambda name: name.startswith("sft"), "compare.methods=[sft]", "data.test=null")
    assert not (tmp_path / "eval.json").exists()


def test_rows_on_gold_answers_need_no_stage_1_and_one_that_lost_the_grids_seeds_is_compared_by_the_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """As SFT, where the models that FAPM prunes cannot be evaluated themselves."""
    keys = ["compare.methods=[sft,fapm]", "compare.seeds=[0,1]", "compare.grid={learner.lr: [1, 2]}"]
    _, comparison, refined = _compared(
        monkeypatch,
        tmp_path,
        lambda name: name.startswith("evaluation of sft") and name.endswith("seed0"),
        *keys,
        "compare.grid_seeds=1",
        questions=4,
    )
    assert not refined
    assert {name: method["seeds"] for name, method in comparison["methods"].items()} == {"base": 1, "fapm": 2, "sft": 1}


def test_why_a_model_failed_is_recorded_without_secrets_or_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft_ray.system.printable._hidden", {"hunter2": "${oc.env:KEY}"})
    failed: dict[str, str] = {}
    with evaluation_module.recorded("sft", failed, Bars(Console(quiet=True))):
        raise RaftError("Stage 2: sft: run.storage=s3://hunter2: no access")
    assert failed == {"sft": "run.storage=s3://${oc.env:KEY}: no access"}
