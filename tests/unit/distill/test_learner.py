"""What a rank does step by step, among stand-ins for Ray, DeepSpeed and the pipeline, and how it ends when refused."""

import math
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import ray
import torch

from actors.distill import learner, step_runner
from actors.engine.weight_sync import WeightVersion
from actors.runtime.remote import Hung
from raft_ray.config import settings
from raft_ray.distill.order import RowOrder, SampleId
from raft_ray.distill.step import StepLosses
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow

TABLE = {row: EncodedRow(row, [1, 2], [3, 4], [5]) for row in range(6)}
TEACHER = np.zeros((2, 4), np.int32), np.zeros((2, 4), np.float16)
INFO = SampleInfo(SampleId(0, 0), 0, 2, False, "rollout-0")
SAMPLE = Sample(Trajectory(INFO, np.array([6, 7], np.int32)), *TEACHER)


class Run:
    """A rank on its own, from the checkpoint of step `start` if there is one; `said` is what it did."""

    grad_norm = 2.0
    epochs = 1

    def __init__(self, monkeypatch: pytest.MonkeyPatch, method: str, start: int, *keys: str) -> None:
        self.said: list[Any] = []
        self.weights: list[WeightVersion] = []
        self.published: list[dict[str, Any]] = []
        self.lost = method == "raft"
        student = SimpleNamespace(model=None, costs=None)
        engine = SimpleNamespace(
            module=student,
            device=torch.device("cpu"),
            optimizer=SimpleNamespace(param_groups=[{}]),
            get_global_grad_norm=lambda: self.grad_norm,
        )
        averages = {"steps": start, "sft": 1.0, "kl": 1.0}
        restored = SimpleNamespace(step=start, balancer=averages, learned={}) if start else None
        self.publisher = SimpleNamespace(
            push=None,
            offer=lambda version: self.say("offer", version),
            shards=lambda version: [self.say("pack", version)],
            publish=lambda version: self.say("push", version),
        )
        pipeline = {
            name: SimpleNamespace(remote=getattr(self, f"_{name}"))
            for name in ("begin", "next_batch", "publish", "regenerate", "scored", "notice")
        }
        pipeline["has_begun"] = SimpleNamespace(remote=lambda: start > 0)
        pipeline["room_limit"] = SimpleNamespace(remote=lambda: math.inf)
        pipeline["limit_room"] = SimpleNamespace(remote=lambda room: self.said.append(("limit", room)))
        pipeline["adopt"] = SimpleNamespace(remote=lambda _: None)
        pipeline["checkpoint_key"] = SimpleNamespace(remote=lambda: bytes(32))
        checkpoints = SimpleNamespace(
            universal=False,
            restore=lambda _: restored,
            save=lambda _, step, balancer, **__: self.say("save", step),
            wait=lambda _: None,
            finish=lambda: None,
        )
        ready = {
            "Checkpoints": lambda *_: checkpoints,
            "make_engine": lambda *_, universal, checked, **__: vars(self).update(checked=checked) or engine,
            "Publisher": lambda *_, **__: self.publisher,
            "may_share_prompts": lambda *_: (True, None),
            "tree_depth": lambda _: 0,
            "make_probe": lambda *_: "probe",
            "score_with_base": self._score,
            "adapter_tensors": lambda *_: [],
            "adapter_files": lambda *_: {},
            "export_model": SimpleNamespace(options=lambda **_: SimpleNamespace(remote=self._export)),
            "on_node": lambda *_: {},
        }
        for name, stand_in in ready.items():
            monkeypatch.setattr(learner, name, stand_in)
        monkeypatch.setattr(step_runner, "train_step", self._train_step)
        monkeypatch.setattr(step_runner, "tree_depth", lambda _: 0)
        for name in ("all_reduce", "barrier"):
            monkeypatch.setattr(torch.distributed, name, lambda *_, **__: None)
        monkeypatch.setattr(ray, "get", self._get)
        config = settings.load("smoke", ["data.train=train.jsonl", f"distill.method={method}", *keys])
        table, *others = config.plan.streams
        order = RowOrder(rows=6, batch=2, epochs=self.epochs, seed=0, stream=table)
        for stream in others:  # The pipeline's stand-in gives no samples of them.
            order = order.with_stream(stream, 1)
        self.sample = "a rollout batch" if config.plan.learners_score else "a sample"
        self.has_adapter, self.samples = config.learner.lora.rank > 0, config.plan.uses_distillation
        task: Any = SimpleNamespace(
            plan=config.plan,
            folder="model",
            table=[TABLE],
            pipeline=SimpleNamespace(**pipeline),
            order=order,
            settings={},
            run_dir="run",
            node="node",
            storage=None,
            start=None,
            step=0,
            checkpoint_bytes=0,
            bases=None,
            trained=SimpleNamespace(rows=""),
        )
        learner.Rank(task, 0, 1).run()

    def say(self, what: str, number: int) -> WeightVersion:
        self.said.append((what, number))
        return WeightVersion(number, f"weights {number}", 7, 100)

    def _get(self, value: Any, timeout: float) -> Any:
        if isinstance(value, list):
            return [self._get(each, timeout) for each in value]
        if value == "gone":
            raise ray.exceptions.ObjectLostError("", "", "")
        if value == "a sample":
            return SAMPLE
        return [SAMPLE.trajectory] if value == "a rollout batch" else value

    def _begin(self, weights: WeightVersion, table: Any) -> None:
        self.said.append(("begin", weights))

    def _next_batch(self, step: int, rank: int, ranks: int) -> list[Any]:
        infos = [replace(INFO, sample_id=SampleId(0, 2 * step + index)) for index in range(2)]
        refs = "gone" if self.lost else self.sample, self.sample
        return list(zip(infos, refs, strict=True)) if self.samples else []

    def _score(self, engine: Any, config: Any, table: Any, batch: list[Any], most: Any, depth: int) -> Any:
        # Rows of a rollout batch are known by it.
        assert len({id(trajectories) for _, trajectories in batch}) == 1
        self.said.append(("score", [info.sample_id.row for info, _ in batch]))
        return [(replace(info, teacher_mass=0.5), SAMPLE) for info, _ in batch]

    def _scored(self, step: int, rank: int, infos: list[Any]) -> None:
        self.said.append(("scored", step, [info.teacher_mass for info in infos]))

    def _regenerate(self, step: int, samples: list[SampleId]) -> None:
        self.lost = False
        self.said.append(("lost", step, samples))

    def _publish(self, weights: WeightVersion, metrics: dict[str, Any]) -> None:
        self.said.append(("publish", weights.version))
        self.weights.append(weights)
        self.published.append(metrics)

    def _notice(self, text: str) -> None:
        self.said.append(("notice", text))

    def _train_step(self, engine: Any, batches: Any, *, reduce: Any, on_gradients: Any, **_: Any) -> Any:
        assert reduce([1.0, 2.0]) == [1.0, 2.0]
        on_gradients()
        return StepLosses(3.0, 1.0, 2.0, 1.0, 0.375)

    def _export(
        self, config: Any, folder: str, weights: WeightVersion, target: str, trained: Any, adapter: Any, shards: int
    ) -> None:
        assert (adapter is None) is not self.has_adapter
        self.said.append(("export", weights.packed))


def test_a_step_that_is_out_of_room_leaves_its_limit_to_the_next_learners(monkeypatch):
    said = []

    def out_of_room(self, *_, **__):
        self.said = said
        raise step_runner.OutOfRoom(5.0)

    monkeypatch.setattr(Run, "_train_step", out_of_room)
    with pytest.raises(step_runner.OutOfRoom):
        Run(monkeypatch, "sft", 0)

    assert said == [("limit", 5.0)]


def test_each_step_is_published_before_it_is_checkpointed_and_the_last_is_exported_and_not_given_to_engines(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = Run(monkeypatch, "raft", 0, "learner.checkpoint_every=2")
    assert run.said == [
        ("offer", 0),
        ("begin", WeightVersion(0, "weights 0", 7, 100, "probe")),
        ("lost", 0, [SampleId(0, 0)]),
        ("push", 1),
        ("publish", 1),
        ("push", 2),
        ("publish", 2),
        ("save", 2),
        ("publish", 3),
        ("save", 3),
        ("pack", 3),
        ("export", "weights 3"),
    ]
    metrics = run.published[0]
    measured = {"loss": 3.0, "lambda": 1.0, "ce_kl_ratio": 0.5, "student_mass": 0.375, "grad_norm": 2.0}
    assert metrics.items() >= measured.items()
    # Answer and response of two rows.
    assert metrics["tokens"] == 8
    assert run.weights[0] == WeightVersion(1, "weights 1", 7, 100, "probe")
    assert list(metrics["seconds"]) == ["checkpoint", "wait", "forward_backward", "optimizer", "sync", "total"]


def test_a_rank_that_is_the_teacher_scores_what_it_has_of_a_step_and_says_so_before_it_trains(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = Run(monkeypatch, "raft", 0, "teacher.place=learner", "learner.lora.rank=4")
    assert run.said[2:9] == [
        ("lost", 0, [SampleId(0, 0)]),
        ("score", [0, 1]),
        ("scored", 0, [0.5, 0.5]),
        ("push", 1),
        ("publish", 1),
        ("score", [2, 3]),
        ("scored", 1, [0.5, 0.5]),
    ]
    phases = ["checkpoint", "wait", "teacher", "forward_backward", "optimizer", "sync", "total"]
    assert list(run.published[0]["seconds"]) == phases


def test_engines_that_swap_adapters_are_probed_with_the_first_that_is_not_zero_and_the_export_gets_whole_weights(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = Run(monkeypatch, "raft", 1, "learner.lora.rank=4", "sync.adapter=hot")
    assert run.said == [
        ("offer", 1),
        ("begin", WeightVersion(1, "weights 1", 7, 100, "probe")),
        ("lost", 1, [SampleId(0, 2)]),
        ("push", 2),
        ("publish", 2),
        ("publish", 3),
        ("save", 3),
        ("pack", 3),
        ("export", "weights 3"),
    ]
    assert [weights.probe for weights in run.weights] == ["probe", None]
    run = Run(monkeypatch, "sft", 2, "learner.lora.rank=4", "sync.adapter=hot")
    assert [what for what, *_ in run.said if what in ("offer", "push")] == []
    in_flight = ("sync.in_flight=true", "sync.max_staleness=1")
    run = Run(monkeypatch, "raft", 1, "learner.lora.rank=4", "sync.adapter=hot", *in_flight)
    assert [weights.probe for weights in run.weights] == [None, None]
    # Nobody samples with version 1 here.
    spaced = ("distill.rehearsal.rows=1", "distill.rehearsal.every=2")
    run = Run(monkeypatch, "sft", 0, "learner.lora.rank=4", "sync.adapter=hot", *spaced)
    assert [weights.probe for weights in run.weights] == [None, "probe", None]


@pytest.mark.parametrize(
    ("minutes_per_step", "keys", "saved"),
    [
        (10, [], [3, 6]),
        (20, [], [2, 4, 6]),
        (20, ["learner.checkpoint_every=3"], [2, 3, 5, 6]),
        (20, ["learner.checkpoint_minutes=null"], [6]),
    ],
)
def test_half_an_hour_after_the_last_checkpoint_there_is_another(
    minutes_per_step: int, keys: list[str], saved: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    class Slow(Run):
        epochs = 2

        def __init__(self) -> None:
            monkeypatch.setattr(learner, "monotonic", lambda: 60.0 * minutes_per_step * len(self.published))
            super().__init__(monkeypatch, "sft", 0, *keys)

    assert [step for what, step in Slow().said if what == "save"] == saved


@pytest.mark.parametrize(("method", "keys"), [("sft", []), ("opd", ["distill.off_policy=true"])])
def test_a_rank_goes_on_from_its_checkpoint_and_packs_the_last_weights_alone_where_nobody_samples(
    method: str, keys: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run = Run(monkeypatch, method, 2, *keys)
    assert run.said == [
        ("begin", WeightVersion(2)),
        ("publish", 3),
        ("save", 3),
        ("pack", 3),
        ("export", "weights 3"),
    ]
    assert (run.published[0]["temperature"] is None) is (method == "sft")


def test_a_step_that_changes_nothing_is_told_and_several_in_a_row_end_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Run, "grad_norm", math.inf)
    run = Run(monkeypatch, "sft", 1)
    notices = [text for what, text in run.said if what == "notice"]
    assert notices == [f"step {step} has changed nothing: its gradients are not finite" for step in (1, 2)]
    assert [metrics["grad_norm"] for metrics in run.published] == [None, None]
    with pytest.raises(RaftError, match=r"gradients of 3 steps in a row, up to step 2, are not finite.*learner\.lr"):
        Run(monkeypatch, "sft", 0)


@pytest.mark.parametrize("method", ["raft", "sft"])
def test_a_run_that_was_killed_before_its_export_only_exports(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    run = Run(monkeypatch, method, 3)
    assert run.said[-2:] == [("pack", 3), ("export", "weights 3")]
    assert not run.published


def test_each_row_that_nobody_samples_is_on_one_rank() -> None:
    order = RowOrder(6, 4, 1, 0)
    for step in range(order.steps):
        ranks: Any = [
            SimpleNamespace(task=SimpleNamespace(order=order), table=TABLE, rank=rank, world_size=3)
            for rank in range(3)
        ]
        for rank in ranks:
            rank._row = lambda sample: TABLE[sample.row]
        found = [
            row.row for rank in ranks for row, samples in learner.Rank._unsampled(rank, step, set()) if not samples
        ]
        assert sorted(found) == sorted(each.row for each in order.batch_of(step))


class Pipeline:
    """Answers as the pipeline actor does."""

    def __init__(self, reason: str | None = None) -> None:
        self.reason = reason
        self.stopped = SimpleNamespace(remote=lambda: self.reason)
        self.stop = SimpleNamespace(remote=self._stop)

    def _stop(self, reason: str) -> None:
        self.reason = reason


def run_rank(monkeypatch: pytest.MonkeyPatch, pipeline: Pipeline, ranks: int, error: Exception | None) -> int:
    """Run a rank whose work raises `error`; returns how often it began to work."""
    begun = []

    class Rank:
        def __init__(self, *_: Any) -> None:
            begun.append(1)

        awaiting_checkpoint = nullcontext

        def run(self) -> None:
            if error:
                raise error

    context = SimpleNamespace(get_world_rank=lambda: 0, get_world_size=lambda: ranks)
    monkeypatch.setattr(learner, "Rank", Rank)
    monkeypatch.setattr(learner, "log_to_file", lambda *_: None)
    monkeypatch.setattr("ray.train.get_context", lambda: context)
    monkeypatch.setattr(ray, "get", lambda value, timeout: value)
    config = settings.load("smoke", ["data.train=train.jsonl"])
    learner.train_loop({"task": SimpleNamespace(plan=config.plan, run_dir=str(Path("run")), pipeline=pipeline)})
    return len(begun)


REFUSED = RaftError("model/: cannot be written")


def refused() -> Exception:
    return ray.exceptions.RayTaskError("export_model", "a traceback", REFUSED)


@pytest.mark.parametrize("error", [refused(), REFUSED])
def test_what_a_task_or_the_rank_itself_refuses_is_the_runs_error(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    pipeline = Pipeline()
    assert run_rank(monkeypatch, pipeline, 1, error) == 1
    assert pipeline.reason == "model/: cannot be written"


@pytest.mark.parametrize("method", ["stopped", "stop"])
def test_a_pipeline_that_is_still_restarting_is_asked_again(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pipeline = Pipeline()
    handle = getattr(pipeline, method)
    answer, errors = handle.remote, [ray.exceptions.ActorUnavailableError("The actor is restarting.", None)]

    def restarting(*arguments: Any) -> Any:
        if errors:
            raise errors.pop()
        return answer(*arguments)

    handle.remote = restarting
    assert run_rank(monkeypatch, pipeline, 1, REFUSED) == 1
    assert pipeline.reason == str(REFUSED)


def test_a_rank_that_others_may_wait_for_takes_its_group_with_it_and_the_next_group_ends_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pipeline = Pipeline()
    with pytest.raises(ray.exceptions.RayTaskError):
        run_rank(monkeypatch, pipeline, 2, refused())
    assert pipeline.reason == "model/: cannot be written"
    assert run_rank(monkeypatch, pipeline, 2, None) == 0


def test_a_defect_and_what_may_pass_are_left_to_ray_trains_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    pipeline = Pipeline()
    full = RaftError("checkpoint: cannot be written")
    full.__cause__ = OSError("no space left")
    defect = ray.exceptions.RayTaskError("publish", "a traceback", KeyError("defect"))
    for error in (ValueError("defect"), defect, Hung("the pipeline actor has not answered"), full):
        with pytest.raises(type(error)):
            run_rank(monkeypatch, pipeline, 1, error)
    assert pipeline.reason is None


def test_learners_that_start_again_do_not_check_the_model_again(monkeypatch):
    assert [Run(monkeypatch, "sft", start).checked for start in (0, 1)] == [True, False]
