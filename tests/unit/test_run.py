"""What a run does to its folder before anything is trained; no Ray started."""

import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console

from actors import compare, run, run_context, settle, stage2, training_rows
from actors.distill.learner_task import LearnerTask
from actors.run_context import running
from actors.runtime.progress import Bars
from raft_ray import models
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config, settings
from raft_ray.config.scope import Scope
from raft_ray.data import Row, RowTable
from raft_ray.errors import ConfigError, ModelError, RaftError, ResumeError
from raft_ray.models import model_identity
from raft_ray.models.locations import teacher_folders
from raft_ray.models.prompts import EncodedRows
from raft_ray.report import write_report
from raft_ray.runs.trained import Trained
from raft_ray.runs.training_inputs import selection_inputs
from raft_ray.storage.hashing import hashed


@pytest.fixture
def config(tmp_path: Path) -> Config:
    return settings.load("smoke", [f"run.dir={tmp_path}/runs/a", "data.train=train.jsonl"])


@pytest.fixture(autouse=True)
def no_tokenizer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("actors.synthesis.written_texts.load_chat", lambda *_: None)
    monkeypatch.setattr(run_context, "check_engine_memory", lambda *_: None)


def prepared(config: Config) -> Prepared:
    return Prepared("model", 64, RowTable(), None, config=config)


def with_cluster(monkeypatch: pytest.MonkeyPatch, error: Exception | None = None) -> None:
    @contextmanager
    def cluster(*_: Any, **__: Any) -> Iterator[None]:
        if error:
            raise error
        yield

    monkeypatch.setattr(run_context, "cluster", cluster)
    monkeypatch.setattr(run_context, "own_tmp", lambda _: nullcontext())
    monkeypatch.setattr(run_context, "memory_kills_told", lambda *_: nullcontext())
    for name in ("check_packages", "fetch_weights"):
        monkeypatch.setattr(run_context, name, lambda *_: None)
    monkeypatch.setattr(run, "fetch_weights", lambda *_: None)


def test_the_first_line_says_what_is_trained_and_tested_on(
    config: Config, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with_cluster(monkeypatch, ConfigError("stop"))
    asked = replace(prepared(config), test=[Row(0, 1, [], "a", ["a"])])

    for scope, tested in ((Scope.ALL, ", tested on domain:chemistry"), (Scope.TRAIN, "")):
        with pytest.raises(ConfigError, match="stop"):
            running(config, replace(asked, scope=scope), trainings=[(config, Path())]).__enter__()
        line = capsys.readouterr().out.splitlines()[0]  # In the log of a job, too, it is one.
        started = f"RAFT on 0 rows of train.jsonl{tested}, model random:tiny in float32, run folder "
        assert line == f"{started}{config.run.dir}"


@pytest.mark.parametrize(
    ("key", "value", "kind", "message"),
    [
        # The roles for which the cluster has no room, as Ray's start finds it.
        ("rollout.actors", 9, ConfigError, "the roles ask for 9 CPUs"),
        ("run.storage", "hdfs://", RaftError, r"run\.storage=hdfs://: cannot be opened"),
    ],
)
def test_what_has_no_room_or_cannot_be_reached_leaves_no_run_folder(
    key: str,
    value: Any,
    kind: type[RaftError],
    message: str,
    config: Config,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with_cluster(monkeypatch, ConfigError(message) if key == "rollout.actors" else None)
    section, name = key.split(".")
    setattr(getattr(config, section), name, value)

    with pytest.raises(kind, match=message):
        running(config, prepared(config), trainings=[(config, Path())]).__enter__()

    assert list(tmp_path.iterdir()) == []


def test_a_refused_resume_leaves_the_config_of_the_run_as_it_is(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_cluster(monkeypatch, ConfigError("the roles ask for 9 CPUs"))
    folder = tmp_path / "runs" / "a"
    folder.mkdir(parents=True)
    settings.save(config, folder / "config.yaml")
    before = (folder / "config.yaml").read_text()
    config.run.resume, config.rollout.actors = True, 9

    with pytest.raises(ConfigError, match="9 CPUs"):
        running(config, prepared(config)).__enter__()

    assert (folder / "config.yaml").read_text() == before
    assert [path.name for path in folder.iterdir()] == ["config.yaml"]


@pytest.mark.parametrize("place", ["", "other"])
def test_so_does_one_that_its_checkpoint_refuses(config: Config, monkeypatch: pytest.MonkeyPatch, place: str) -> None:
    def refuse(*_: Any) -> None:
        raise ResumeError("ends with a short batch")

    with_cluster(monkeypatch)
    with_pipeline(monkeypatch, refuse)
    monkeypatch.setattr(stage2, "check_resumable", refuse)
    folders = [Path(config.run.dir), Path(config.run.dir, place)]
    folders[1].mkdir(parents=True)
    for folder in folders:
        settings.save(config, folder / "config.yaml")
    epochs = config.learner.epochs
    config.run.resume, config.learner.epochs = True, epochs + 2
    with pytest.raises(ResumeError), running(config, prepared(config)) as (bars, root):
        stage2.train_method(config, prepared(config), RowTable(), bars, root, Path(place))
    assert [settings.load(str(folder)).learner.epochs for folder in folders] == [epochs, epochs]


def test_of_two_drivers_in_a_new_folder_the_second_is_refused_and_later_finds_a_run_there(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_cluster(monkeypatch)
    with running(config, prepared(config)) as (_, folder):
        for resume in (False, True):
            config.run.resume = resume
            with pytest.raises(RaftError, match=r"process \d+ on .* is at work there"):
                running(config, prepared(config)).__enter__()
    assert {path.name for path in folder.iterdir()} == {"bad_rows.jsonl", "config.yaml", "format.json", "logs"}
    config.run.resume = False
    with pytest.raises(ConfigError, match="is not empty; go on with the run there with --resume"):
        running(config, prepared(config)).__enter__()


def test_one_command_with_resume_begins_a_run_and_goes_on_with_it(
    config: Config, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """As of a job that is queued again."""
    with_cluster(monkeypatch)
    config.run.resume = True
    for begins in (True, False):
        with running(config, prepared(config)):
            assert ("no run to resume there yet; a new one begins" in capsys.readouterr().out) == begins


def test_a_run_folder_without_the_key_of_its_checkpoints_is_refused(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_cluster(monkeypatch)
    folder = tmp_path / "runs" / "a"
    (folder / "checkpoints" / "checkpoint_00002026_00000000").mkdir(parents=True)
    settings.save(config, folder / "config.yaml")
    config.run.resume = True

    with pytest.raises(RaftError, match=r"checkpoint\.key: not readable; bring it along with the run folder"):
        running(config, prepared(config), trainings=[(config, Path())]).__enter__()


def test_an_evaluation_of_another_model_is_not_taken_for_this_ones(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = Path(config.run.dir)
    folder.mkdir(parents=True)
    settings.save(config, folder / "config.yaml")
    (folder / "eval.json").write_text(
        '{"main": "model", "inputs": {"data.test": "4f53cda18c2b"}, "methods": '
        '{"base": {"model": "b", "identity": "b"}, "model": {"model": "one", "identity": "one"}}}'
    )
    config.run.resume = True
    monkeypatch.setattr(run, "settle", lambda *_: prepared(config))
    monkeypatch.setattr(run, "settled", lambda path: path)
    monkeypatch.setattr(run, "summary_table", lambda result: "")
    with_cluster(monkeypatch)
    with pytest.raises(ConfigError, match=r"eval\.json: has results for b, one, not for b, other; remove that file"):
        run.evaluate_model(config, "other", base="b")
    monkeypatch.setattr(models, "model_identity", lambda path, sampled=False: path.removeprefix("./"))
    for name in ("one", "./one"):
        assert run.evaluate_model(config, name, base="b")["methods"]["model"]["model"] == "one"
    assert not (folder / "evaluating.json").exists()


@pytest.mark.parametrize(("model", "base", "option"), [("b", "b", "--model"), ("one", None, "--base")])
def test_an_interrupted_evaluation_does_not_go_on_without_one_of_its_models(
    config: Config, monkeypatch: pytest.MonkeyPatch, model: str, base: str | None, option: str
) -> None:
    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(run, "settle", lambda *_: prepared(config))
    monkeypatch.setattr(run, "settled", lambda path: path)
    monkeypatch.setattr(run, "measure", interrupted)
    with_cluster(monkeypatch)
    for config.run.resume in (False, True):
        with pytest.raises(KeyboardInterrupt):
            run.evaluate_model(config, "one", base="b")
    with pytest.raises(ConfigError, match=f"was begun with a {option}; repeat it"):
        run.evaluate_model(config, model, base=base)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[list[str]]:
    """The models of each evaluation that was asked for; one called `bad` cannot be evaluated."""
    calls: list[list[str]] = []

    def evaluate(
        models: dict[str, str], _: Any, rows: Any, progress: Any, base_answers: Path, *__: Any
    ) -> dict[str, Any]:
        calls.append(list(models))
        if "bad" in models.values():
            raise ModelError("its weights are not finite numbers")
        base_answers.touch()
        return {name: {"identity": model_identity(folder)} for name, folder in models.items()}

    monkeypatch.setattr("actors.evaluate.evaluation.evaluate_models", evaluate)
    return calls


def evaluated(config: Config, folders: dict[str, str]) -> dict[str, Any]:
    bars = Bars(Console(quiet=True))
    return run._evaluated(config, prepared(config), folders, {}, bars, Path(config.run.dir))


def test_methods_that_were_added_or_trained_anew_are_evaluated(
    config: Config, tmp_path: Path, asked: list[list[str]]
) -> None:
    config.run.resume, config.run.dir = True, str(tmp_path)
    (tmp_path / "sft").mkdir()
    folders = {"base": "b", "sft": str(tmp_path / "sft")}
    for _ in range(2):
        assert list(evaluated(config, folders)["methods"]) == ["base", "sft"]
    (tmp_path / "sft/config.json").write_text("trained anew")
    assert list(evaluated(config, folders)["methods"]) == ["base", "sft"]
    assert list(evaluated(config, folders | {"opd": "o"})["methods"]) == ["base", "sft", "opd"]
    assert asked == [["base", "sft"], ["base", "sft"], ["base", "opd"]]
    assert list(evaluated(config, folders | {"base": "c"})["methods"]) == ["base", "sft"]
    assert asked[3:] == [["base", "sft"]], "measured against another base"


def test_a_method_that_cannot_be_evaluated_is_named_and_ends_the_run_if_it_is_the_main_one(
    config: Config, tmp_path: Path, asked: list[list[str]], capsys: pytest.CaptureFixture[str]
) -> None:
    config.run.resume, config.run.dir = True, str(tmp_path)
    for folders in ({"base": "b", "sft": "bad", "raft": "r"}, {"base": "b", "sft": "s", "raft": "bad"}):
        result = evaluated(config, folders)
        failed = next(name for name, folder in folders.items() if folder == "bad")
        assert [name for name, block in result["methods"].items() if "failed" in block] == [failed]
        fails = pytest.raises(RaftError, match="raft could not be evaluated: its weights") if failed == "raft" else None
        with fails or nullcontext():
            run._show(result)
        assert (
            f"{failed.upper()} could not be evaluated: its weights are not finite numbers." in capsys.readouterr().out
        )
        page = write_report(tmp_path).read_text()
        assert f"{failed.upper()} could not be evaluated: its weights" in page


@pytest.mark.parametrize("added", [False, True])
def test_a_baseline_whose_training_fails_keeps_no_other_method_from_its_own(
    added: bool, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asked: list[list[str]]
) -> None:
    """Nor does one that a resumed run adds go unmentioned."""

    def trained(method: Config, *_: Any) -> str:
        raise ResumeError("more steps") if method.learner.max_steps == 1 else RaftError("it diverged")

    def baselines(config: Config) -> list[Config]:
        return [settings.for_method(config, name) for name in config.run.baselines]

    config.run.dir, config.refine.enabled = str(tmp_path), False
    for name, value in (
        ("settle", lambda *_: replace(prepared(config), others=baselines(config))),
        ("synthesise", lambda *_: SimpleNamespace(rows=RowTable())),
        ("train_student", lambda *_: "r"),
        ("running", lambda *_, **__: nullcontext((Bars(Console(quiet=True)), tmp_path))),
        ("refined_rows", lambda *_: RowTable()),
        ("train_method", trained),
        ("track_evaluations", lambda *_: []),
    ):
        monkeypatch.setattr(run, name, value)
    if added:
        run.run(config)
    config.run.baselines, config.run.resume = ["sft"], added
    assert "SFT could not be evaluated: it diverged." in run.run(config).read_text()
    assert asked == [["base", "raft"]]
    config.learner.max_steps = 1  # A refusal to go on is no failed training.
    with pytest.raises(ResumeError):
        run.run(config)


@pytest.mark.parametrize(
    ("method", "baselines", "refines"), [("sft", [], False), ("sft", ["opd"], True), ("raft", [], True)]
)
def test_there_is_a_stage_1_where_a_method_trains_on_its_answers(
    method: str, baselines: list[str], refines: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def prepare(config: Config, _: Scope, others: Iterable[Config], *__: Any) -> None:
        assert config.refine.enabled == refines == any(each.refine.enabled for each in (config, *others))
        raise RaftError("stop")

    monkeypatch.setattr(settle, "checked_plan", prepare)
    with pytest.raises(RaftError, match="stop"):
        run.run(settings.load("smoke", [f"distill.method={method}", f"run.baselines=[{','.join(baselines)}]"]))


def test_every_method_is_scored_by_its_own_teacher(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    teachers: list[str] = []

    def start(plan: Any, _run_dir: Path, _order: Any, folder: str, _trackers: Any) -> None:
        teachers.extend(teacher_folders(plan, folder).values())
        raise RaftError("stop")

    for name, value in (
        ("start_pipeline", start),
        ("encode", lambda *_: (EncodedRows(), [])),
        ("RowOrder", lambda *_, **__: SimpleNamespace(steps=1)),
    ):
        monkeypatch.setattr(training_rows if name in ("encode", "RowOrder") else stage2, name, value)
    monkeypatch.setattr("ray.put", lambda value: value)
    (tmp_path / "other").mkdir()
    other = replace(config, teacher=replace(config.teacher, path=f"{tmp_path}/other"))
    for method, place in ((config, "a"), (other, "b")):
        with pytest.raises(RaftError, match="stop"):
            stage2.train_method(method, prepared(config), RowTable(), Bars(Console()), tmp_path, Path(place))
    assert teachers == ["model", f"{tmp_path}/other"]


def with_pipeline(monkeypatch: pytest.MonkeyPatch, train_workers: Callable[..., None], **methods: Any) -> None:
    """A pipeline actor with these methods, and learners that do `train_workers`."""
    pipeline = SimpleNamespace(**{name: SimpleNamespace(remote=method) for name, method in methods.items()})
    for name, value in (
        ("start_pipeline", lambda *_: pipeline),
        ("encode", lambda *_: (EncodedRows(), [])),
        ("RowOrder", lambda *_, **__: SimpleNamespace(steps=1)),
        ("check_resumable", lambda *_: (None, 0)),
        ("checkpoint_bytes", lambda *_: 0),
        ("train_workers", train_workers),
    ):
        monkeypatch.setattr(training_rows if name in ("encode", "RowOrder") else stage2, name, value)
    monkeypatch.setattr("ray.put", lambda value: value)
    monkeypatch.setattr("ray.get", lambda value, timeout: value)
    monkeypatch.setattr("ray.wait", lambda values, timeout: None)
    monkeypatch.setattr("actors.distill.start.is_up", lambda: True)
    monkeypatch.setattr("ray.kill", lambda *_: None)
    monkeypatch.setattr("ray.get_runtime_context", lambda: SimpleNamespace(get_node_id=lambda: ""))
    monkeypatch.setattr(stage2.attach, "reachable", lambda _: nullcontext())
    monkeypatch.setattr(stage2.Watch, "going_on", lambda _: nullcontext())


@pytest.mark.parametrize(("gpus", "first"), [(0, "prepare"), (0.6, "learners"), (1, "learners")])
def test_learners_that_share_gpus_have_theirs_before_engines_fill_one(
    gpus: float, first: str, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of 2 GPUs Ray gives 2 engines of 0.4 the same one, on which no learner of 0.6 has room then."""

    def begins(what: str) -> Callable[..., Any]:
        def stop(*_: Any, **__: Any) -> None:
            raise RaftError(what)

        return stop

    config.learner.num_gpus, config.rollout.num_gpus = gpus, 0.4
    with_pipeline(monkeypatch, begins("learners"), prepare=begins("prepare"), finish=lambda _: None, progress=None)
    with pytest.raises(RaftError, match=first):
        stage2.train_method(config, prepared(config), RowTable(), Bars(Console()), tmp_path)


@pytest.mark.parametrize("exported", [True, False])
def test_engines_that_are_given_up_once_the_model_is_written_fail_no_training(
    exported: bool, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def train(task: LearnerTask, _: Any) -> None:
        (tmp_path / "model").mkdir()
        replace(task.trained, steps=int(exported)).write(tmp_path / "model")

    died = {"error": "rollout-0 died while starting"}
    outcomes: list[str] = []
    with_pipeline(monkeypatch, train, prepare=lambda *_: None, finish=outcomes.append, progress=lambda: died)
    with nullcontext() if exported else pytest.raises(RaftError, match="rollout-0 died while starting; see"):
        assert stage2.train_method(config, prepared(config), RowTable(), Bars(Console()), tmp_path) == str(
            tmp_path / "model"
        )
    assert outcomes == ["finished" if exported else "failed"]


@pytest.mark.parametrize(("error", "outcome"), [(KeyboardInterrupt, "interrupted"), (RaftError, "failed")])
def test_trackers_are_told_of_a_training_that_breaks_off(
    error: type[BaseException], outcome: str, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def train(*_: Any) -> None:
        raise error("broken off")

    outcomes: list[str] = []
    with_pipeline(monkeypatch, train, prepare=lambda *_: None, finish=outcomes.append, progress=None)
    with pytest.raises(error, match="broken off"):
        stage2.train_method(config, prepared(config), RowTable(), Bars(Console()), tmp_path)
    assert outcomes == [outcome]


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
@pytest.mark.parametrize("named", ["eval", "compare.models.other=[{}]", "model.path={}", "teacher.path={}"])
def test_a_tuned_model_that_loading_would_round_is_named(
    named: str,
    dtype: str,
    tiny_model: Path,
    make_config: Callable[..., Config],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def start(_: Config, prepared: Prepared, *__: Any) -> None:
        raise InterruptedError(*(note for note in prepared.notes if "rounds away" in note))

    for module in (run, compare):
        monkeypatch.setattr(module, "running", start)
    tuned = shutil.copytree(tiny_model, tmp_path / "tuned")
    if ".path" in named:
        Trained(1, "rows", {}).write(tuned)
    keys = ["eval.enabled=true", "eval.ifeval_rows=0", "compare.methods=[raft]", f"model.dtype={dtype}"]
    config = make_config(tmp_path / "run", "learner.zero_stage=1", *keys, *[named.format(tuned)] * (named != "eval"))
    with pytest.raises(InterruptedError) as notes:
        run.evaluate_model(config, str(tuned), base=str(tiny_model)) if named == "eval" else compare.compare(config)
    note = f"model.dtype=bfloat16: rounds away a part of what {tuned} has learned; set model.dtype=float32"
    assert notes.value.args == (note,) * (dtype == "bfloat16")


def test_scores_of_two_versions_are_not_mixed_without_a_word() -> None:
    block = run.described("random:tiny")
    assert run.unscored({"base": block, "sft": block}) == []
    (told,) = run.unscored({"base": block | {"scorer": block["scorer"][::-1]}, "sft": block})
    assert "different versions" in told


@pytest.mark.parametrize(("key", "selects"), [("keep=best", True), ("patience=2", True), ("keep=last", False)])
def test_a_model_that_other_questions_selected_is_not_kept(tmp_path: Path, key: str, selects: bool) -> None:
    config = settings.load("smoke", ["eval.every=1", "eval.validation=rows.jsonl", f"eval.{key}"])
    old, new = (Trained(1, "rows", hashed(selection_inputs(config.eval, [Row(0, 1, [], a, [a])]))) for a in "ab")
    old.write(tmp_path)
    assert old.is_finished(tmp_path)
    with pytest.raises(ResumeError, match=r"files of eval\.validation") if selects else nullcontext():
        assert new.is_finished(tmp_path)
