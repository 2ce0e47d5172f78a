"""A tracker that fails is off, with one line; the training neither stops nor waits."""

import json
import shutil
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raft_ray.config import Config, LearnerConfig, Schedule, Tracker
from raft_ray.distill.order import RowOrder
from raft_ray.errors import ConfigError
from raft_ray.runs.records import RunRecords, track_evaluation
from raft_ray.runs.trackers import Trackers, check_trackers, followed, scalars_of
from raft_ray.runs.trackers.clients import CLIENTS, TrackedRun, TrackerClient

STEPS = 4
KEY = "secret-that-nobody-may-read"


class Fake(TrackerClient):
    """Keeps what it gets, and does what a test wants of it at a step."""

    logged: list[int]
    hung: threading.Event

    def __init__(self, run: TrackedRun, first: int) -> None:
        self.at(-1)

    def at(self, step: int) -> None:
        pass

    def log(self, step: int, values: Mapping[str, float]) -> None:
        self.at(step)
        self.logged.append(step)

    def finish(self, outcome: str) -> None:
        self.at(STEPS)


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> type[Fake]:
    kind = type("kind", (Fake,), {"logged": [], "hung": threading.Event()})
    monkeypatch.setitem(CLIENTS, Tracker.wandb, kind)
    return kind


def trained(run: Path, first: int = 0, others: Sequence[Tracker] = (Tracker.tensorboard,), **learner: Any) -> Trackers:
    """A training's steps, with the fake and others."""
    config = Config(learner=LearnerConfig(**learner))
    config.run.trackers = [Tracker.wandb, *others]
    trackers = Trackers(config, run)
    records = RunRecords(run, RowOrder(2 * STEPS, 2, 1, 0), trackers)
    records.rewind(first)
    for step in range(first, STEPS):
        records.add(step, [], {"loss": 0.5, "seconds": {}})
    records.close()
    return trackers


def lines(run: Path, name: str = "metrics.jsonl") -> list[dict[str, Any]]:
    return [json.loads(line) for line in (run / name).read_text().splitlines()]


@pytest.mark.parametrize("step", [-1, 2, STEPS])
@pytest.mark.parametrize(
    "error", [OSError(28, "No space left on device"), ValueError(f"key {KEY}\nis wrong"), SystemExit(1)]
)
def test_a_tracker_that_raises_is_off_and_the_others_go_on(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int, error: BaseException
) -> None:
    monkeypatch.setenv("WANDB_API_KEY", KEY)

    def fails(_: Fake, at: int) -> None:
        if at == step:
            raise error

    monkeypatch.setattr(fake, "at", fails)
    trackers = trained(tmp_path)
    (line,) = trackers.failures()
    assert line.startswith(f"tracker wandb is off for the rest of this training: {type(error).__name__}")
    assert KEY not in line
    assert len(line.splitlines()) == 1
    assert trackers.failures() == []
    assert fake.logged == list(range(STEPS))[: step if step >= 0 else 0]
    assert [each["step"] for each in lines(tmp_path)] == list(range(STEPS))
    assert json.loads((tmp_path / "trackers" / "tensorboard.json").read_text())["last"] == STEPS - 1

    # Once it works again it gets what it lacks.
    monkeypatch.setattr(fake, "at", Fake.at)
    assert trained(tmp_path, STEPS - 1).failures() == []
    assert fake.logged == list(range(STEPS))


@pytest.mark.parametrize("other", [{"lr": 0.01}, {"epochs": 9}, {"max_steps": 9}])
def test_steps_that_are_repeated_with_other_settings_go_into_a_new_run_of_a_tracker_that_cannot_forget(
    fake: type[Fake], tmp_path: Path, other: dict[str, Any]
) -> None:
    ids = []
    for first, keys in ((0, {}), (2, {}), (2, other)):
        assert trained(tmp_path, first, schedule=Schedule.linear, **keys).failures() == []
        ids.append(json.loads((tmp_path / "trackers/wandb.json").read_text())["id"])
    assert ids[0] == ids[1] != ids[2]
    assert fake.logged == 2 * list(range(STEPS))


def test_another_server_gets_all_steps_and_another_password_or_token_leads_to_the_same(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake.DESTINATION = ("SERVER",)
    sent = []
    for first, url in (
        (0, "https://me:old@a/?write_token=1"),
        (3, "https://me:n@w@a/?write_token=2"),
        (3, "https://b/"),
    ):
        monkeypatch.setenv("SERVER", url)
        assert trained(tmp_path, first, others=()).failures() == []
        sent.append(len(fake.logged))
    assert sent == [STEPS, STEPS, 2 * STEPS]
    assert [name for name, kind in CLIENTS.items() if not kind.DESTINATION] == [Tracker.tensorboard]


@pytest.mark.parametrize(("server", "told"), [("a", ["failed"]), ("b", [])])
def test_a_start_that_fails_at_once_is_told_only_to_the_server_that_has_the_run(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: str, told: list[str]
) -> None:
    fake.DESTINATION = ("SERVER",)
    monkeypatch.setenv("SERVER", "a")
    trained(tmp_path, others=())
    config, outcomes = Config(), list[str]()
    config.run.trackers = [Tracker.wandb]
    monkeypatch.setenv("SERVER", server)
    monkeypatch.setattr(fake, "finish", lambda _, outcome: outcomes.append(outcome))
    Trackers(config, tmp_path).close(outcome="failed")
    assert outcomes == told


def test_a_copied_run_has_a_run_of_its_own_in_the_tracker_and_one_that_moved_goes_on_in_its_own(
    fake: type[Fake], tmp_path: Path
) -> None:
    def tracked(run: str) -> str:
        fake.logged.clear()
        assert trained(tmp_path / run, STEPS - 1).failures() == []
        return str(json.loads((tmp_path / run / "trackers/wandb.json").read_text())["id"])

    trained(tmp_path / "first")
    first = tracked("first")
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    assert tracked("copy") != first
    assert fake.logged == list(range(STEPS))
    (tmp_path / "first").rename(tmp_path / "moved")
    assert tracked("moved") == first


def test_a_training_that_ended_with_an_evaluation_and_goes_on_leaves_out_no_step(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    logged: list[tuple[int, str]] = []
    monkeypatch.setattr(fake, "log", lambda _, step, values: logged.extend((step, name) for name in values))
    config = Config()
    config.run.trackers = [Tracker.wandb]
    for start in (0, 2):
        records = RunRecords(tmp_path, RowOrder(8, 2, 1, 0), Trackers(config, tmp_path))
        records.rewind(start)
        for step in (start, start + 1):
            records.add(step, [], {"loss": 0.5, "seconds": {}})
        records.add_evaluation({"step": start + 2, "accuracy": 0.5})
        records.close()
    assert [step for step, name in logged if name == "loss"] == [0, 1, 2, 3]
    assert [step for step, name in logged if name == "evaluation/accuracy"] == [2, 4]


class OnlineRun:
    """A run of W&B's, which takes nothing for its own steps up to the last that its server has."""

    server: list[dict[str, float]]

    def log(self, values: dict[str, float], step: int | None = None) -> None:
        if step is None or step >= len(self.server):
            self.server.append(values)

    def define_metric(self, name: str, step_metric: str) -> None:
        assert (name, step_metric) == ("*", "step")

    def finish(self, exit_code: int) -> None:
        pass


def test_wandb_gets_every_step_of_a_training_that_goes_on_after_its_last_evaluation(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(OnlineRun, "server", [], raising=False)
    wandb = SimpleNamespace(init=lambda **_: OnlineRun(), Settings=lambda **_: None)
    monkeypatch.setitem(sys.modules, "wandb", wandb)
    monkeypatch.delenv("WANDB_MODE", raising=False)
    config = Config()
    config.run.trackers = [Tracker.wandb]
    for start in (0, 2):
        trackers = Trackers(config, tmp_path)
        records = RunRecords(tmp_path, RowOrder(8, 2, 1, 0), trackers)
        records.rewind(start)
        for step in (start, start + 1):
            records.add(step, [], {"loss": 0.5, "seconds": {}})
        records.add_evaluation({"step": start + 2, "accuracy": 0.5})
        records.close()
        assert trackers.failures() == []
    assert [line["step"] for line in OnlineRun.server if "loss" in line] == [0, 1, 2, 3]


def test_an_id_that_would_name_other_folders_is_refused(fake: type[Fake], tmp_path: Path) -> None:
    (tmp_path / "trackers").mkdir()
    state = {"id": "x/../../others", "last": -1, "evaluation": None}
    (tmp_path / "trackers" / "wandb.json").write_text(json.dumps(state))
    (line,) = trained(tmp_path, others=()).failures()
    assert "wandb.json: not written by raft-ray" in line
    assert fake.logged == []


def test_a_tracker_that_hangs_is_given_up(fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(followed, "PATIENCE", 0.2)
    monkeypatch.setattr(fake, "at", lambda _, step: step == 2 and fake.hung.wait())
    trackers = trained(tmp_path, others=())
    assert trackers.failures() == ["tracker wandb is off for the rest of this training: it has not finished within 0 s"]
    assert [each["step"] for each in lines(tmp_path)] == list(range(STEPS))
    fake.hung.set()


def test_a_run_that_is_sent_again_has_time_for_each_step(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "metrics.jsonl").write_text("".join(f'{{"step": {step}, "loss": 1}}\n' for step in range(300)))
    monkeypatch.setattr(followed, "PATIENCE", 0.0)
    config = Config()
    config.run.trackers = [Tracker.wandb]
    assert track_evaluation(config, tmp_path, {}, {}) == []
    assert fake.logged[:300] == list(range(300))


def test_a_tracker_that_hangs_in_the_middle_is_told_before_the_end(
    fake: type[Fake], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    called = threading.Event()
    monkeypatch.setattr(followed, "HANGS", 0.0)
    monkeypatch.setattr(fake, "at", lambda _, step: called.set() or fake.hung.wait())
    config = Config()
    config.run.trackers = [Tracker.wandb]
    trackers = Trackers(config, tmp_path)
    trackers.rewind(0, [])
    trackers.log({"step": 0, "loss": 0.5})
    assert called.wait(60)
    (line,) = trackers.failures()
    assert line.startswith("tracker wandb is off for the rest of this training: it has not answered for ")
    trackers.close()
    fake.hung.set()


def test_metrics_are_flattened_by_one_rule() -> None:
    line = {"step": 7, "loss": 0.5, "kl_loss": None, "rows": 8, "seconds": {"wait": 1.5}, "staleness_rows": {"0": 8}}
    assert scalars_of(line) == {"loss": 0.5, "rows": 8, "seconds/wait": 1.5, "staleness_rows/0": 8}


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("study", "study-raft-seed5"),
        ("methods/runs/study", "study-raft-seed5"),
        ("study/methods/sft", "study-sft-seed5"),
        ("study/methods/opd/beta/seed5", "study-opd-beta-seed5"),
    ],
)
def test_every_training_of_a_run_folder_has_a_name_of_its_own_in_one_group(
    tmp_path: Path, folder: str, name: str
) -> None:
    config = Config()
    config.run.seed = 5
    (tmp_path / "study").mkdir()
    (tmp_path / "study" / "config.yaml").touch()
    run = TrackedRun.of(config, tmp_path / folder, "id")
    assert (run.name, run.group) == (name, "study")


@pytest.fixture
def no_keys(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("WANDB", "SWANLAB", "MLFLOW", "TRACKIO"):
        for end in ("API_KEY", "MODE", "TRACKING_URI", "SPACE_ID", "SERVER_URL", "WRITE_TOKEN"):
            monkeypatch.delenv(f"{name}_{end}", raising=False)
    for name in ("HF_TOKEN", "HF_TOKEN_PATH", "HF_HOME", "XDG_CACHE_HOME", "NETRC"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.mark.parametrize(
    ("tracker", "environment", "message"),
    [
        ("wandb", {}, "WANDB_API_KEY is not set; set it in the environment, or WANDB_MODE=offline"),
        ("wandb", {"WANDB_MODE": "online"}, "WANDB_API_KEY is not set"),
        ("wandb", {"WANDB_MODE": "offline"}, None),
        ("wandb", {"WANDB_API_KEY": KEY}, None),
        ("swanlab", {}, "SWANLAB_API_KEY is not set; set it in the environment, or SWANLAB_MODE=offline"),
        ("swanlab", {"SWANLAB_MODE": "local"}, "SWANLAB_MODE=local needs swanboard"),
        ("swanlab", {"SWANLAB_MODE": "offline"}, None),
        ("mlflow", {}, "MLFLOW_TRACKING_URI is not set; set it in the environment to a server, or to sqlite:"),
        ("mlflow", {"MLFLOW_TRACKING_URI": "https://mlflow.example"}, None),
        ("mlflow", {"MLFLOW_TRACKING_URI": "sqlite:///a.db"}, "MLFLOW_TRACKING_URI names a database; pip install"),
        ("trackio", {}, None),
        ("trackio", {"TRACKIO_SPACE_ID": "me/space"}, "HF_TOKEN is not set"),
        ("trackio", {"TRACKIO_SERVER_URL": "https://trackio.example"}, "TRACKIO_WRITE_TOKEN is not set"),
        ("trackio", {"TRACKIO_SERVER_URL": f"https://me:{KEY}@a.example"}, "TRACKIO_SERVER_URL has a login"),
        ("tensorboard", {}, None),
    ],
)
@pytest.mark.usefixtures("no_keys")
def test_what_is_certain_beforehand_is_refused(
    monkeypatch: pytest.MonkeyPatch, tracker: str, environment: dict[str, str], message: str | None
) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    installed = {"wandb", "mlflow", "trackio", "swanlab"}
    monkeypatch.setattr(
        "raft_ray.runs.trackers.prerequisites.find_spec", lambda name: name if name in installed else None
    )
    if message is None:
        check_trackers([Tracker(tracker)])
    else:
        with pytest.raises(ConfigError, match=f"^run.trackers={tracker}: {message}"):
            check_trackers([Tracker(tracker)])
    if tracker != "tensorboard":
        installed.clear()
        missing = rf"run.trackers={tracker}: the package is not installed; pip install 'raft-ray\[{tracker}\]' \(here\)"
        with pytest.raises(ConfigError, match=missing):
            check_trackers([Tracker(tracker)], " (here)")


@pytest.mark.parametrize(
    ("tracker", "file"),
    [("wandb", ".netrc"), ("swanlab", ".swanlab/.netrc"), ("trackio", ".cache/huggingface/token")],
)
@pytest.mark.usefixtures("no_keys")
def test_a_login_counts_as_a_key(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, tracker: str, file: str) -> None:
    monkeypatch.setenv("TRACKIO_SPACE_ID", "me/space")
    monkeypatch.setattr("raft_ray.runs.trackers.prerequisites.find_spec", lambda name: name)
    with pytest.raises(ConfigError, match="is not set"):
        check_trackers([Tracker(tracker)])
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(f"machine api.wandb.ai login user password {KEY}")
    check_trackers([Tracker(tracker)])


@pytest.mark.parametrize(
    ("tracker", "name", "value"),
    [("trackio", "HF_HOME", "."), ("trackio", "HF_TOKEN_PATH", "token"), ("wandb", "NETRC", "token")],
)
@pytest.mark.usefixtures("no_keys")
def test_a_login_is_found_where_the_environment_has_put_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, tracker: str, name: str, value: str
) -> None:
    monkeypatch.setenv("TRACKIO_SPACE_ID", "me/space")
    monkeypatch.setenv(name, str(tmp_path / value))
    monkeypatch.setattr("raft_ray.runs.trackers.prerequisites.find_spec", lambda name: name)
    (tmp_path / "token").write_text(f"machine api.wandb.ai login user password {KEY}")
    check_trackers([Tracker(tracker)])


@pytest.mark.usefixtures("no_keys")
def test_a_login_to_a_server_or_in_a_folder_of_ones_own_counts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("raft_ray.runs.trackers.prerequisites.find_spec", lambda name: name)
    monkeypatch.setenv("WANDB_BASE_URL", "https://runs.example:8080/")
    monkeypatch.setenv("SWANLAB_ROOT", str(tmp_path))
    (tmp_path / ".netrc").write_text(f"machine runs.example login user password {KEY}")
    check_trackers([Tracker.wandb, Tracker.swanlab])
