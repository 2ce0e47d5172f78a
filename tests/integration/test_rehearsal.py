"""Rehearsal for real: the tiny model writes its prompts, answers them, and is held to how it answered at first.

Runs that must equal another have other values of all keys which their method has no use for.
"""

from __future__ import annotations

import json
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from listener import Listener, first_of, once
from own_config import with_unused_changed
from run_files import cut_back, lines, outcome

from raft_ray import models
from raft_ray.config import Config
from raft_ray.distill.losses import BudgetBalancer
from raft_ray.errors import RaftError

pytestmark = pytest.mark.usefixtures("ray_cluster")
MakeConfig = Callable[..., Config]

OWN = ["distill.rehearsal.rows=2", "distill.rehearsal.count=5", "distill.rehearsal.max_new_tokens=12"]


def run(config: Config) -> Path:
    from actors.run import train

    return train(config).parent


def watching(folder: Path) -> list[str]:
    """Keys for a small evaluation at every step."""
    questions = folder / "validation.jsonl"
    questions.write_text('{"prompt": "What do cows give?", "answer": "Milk"}\n')
    keys = ["eval.every=1", "eval.validation_ifeval_rows=0", f"eval.validation={questions}"]
    return [*keys, "eval.general_rows=3", "eval.general_max_new_tokens=12", "eval.domain_max_new_tokens=8"]


def written_anew(config: Config) -> bytes:
    """The `rehearsal.jsonl` that a new run begins with, without its training."""
    from actors.refine.rehearsal_prompts import rehearsal_prompts

    folder, run_dir = models.resolve(models.TINY), Path(config.run.dir)
    run_dir.mkdir()
    chat, context = models.load_chat(folder, config.model), models.model_context(folder, config.model)
    rehearsal_prompts(config, chat, context, run_dir, run_dir, lambda phase: lambda done, total: None)
    return (run_dir / "rehearsal.jsonl").read_bytes()


@pytest.fixture(scope="module")
def prompts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("prompts") / "prompts.jsonl"
    path.write_text("".join(json.dumps({"prompt": f"Tell me {n} things about rain."}) + "\n" for n in range(2, 9)))
    return path


def test_a_run_with_prompts_of_its_model_and_a_drift_budget_is_resumed_bit_for_bit_whoever_dies(
    tmp_path: Path, make_config: MakeConfig, socket_path: Path
) -> None:
    keys = [*OWN, "distill.balance=budget", "learner.checkpoint_every=2"]
    whole = run(make_config(tmp_path / "whole", *keys, "learner.max_steps=4"))
    metrics, trace = lines(whole / "metrics.jsonl"), lines(whole / "trace.jsonl")
    assert len(lines(whole / "rehearsal.jsonl")) == 5
    (event,) = (line for line in lines(whole / "events.jsonl") if line["what"] == "rehearsal")
    assert event["text"].startswith("5 prompts that the model wrote, ")
    # At first the student is its own teacher.
    assert metrics[0]["rehearsal_kl"] < 1e-3 < metrics[-1]["rehearsal_kl"]
    balancer = BudgetBalancer(0.05)
    for line in metrics:
        assert line["lambda"] == balancer.weight
        balancer.update(line["drift"])
        assert line["drift_mean"] == balancer.mean
        assert (line["rows"], line["rehearsal_rows"]) == (4, 2)
        assert 1 <= line["response_length"] <= 8
        assert 1 <= line["rehearsal_length"] <= 12
        total = line["sft_loss"] + line["lambda"] * (line["kl_loss"] + 2.0 * line["rehearsal_kl"])
        assert line["loss"] == pytest.approx(total, rel=1e-9)
    # Their answers have a limit of their own.
    assert max(line["rehearsal_length"] for line in metrics) > 8
    seen = Counter((line["epoch"], line["row"]) for line in trace)
    assert set(seen.values()) == {1}
    assert {row for epoch, row in seen if epoch == 0} == set(range(15))

    rules = [
        once("rollout-0", "generating", 1),
        once("teacher-0", "scoring", count=4),
        once("learner-0", "backward", 3),
    ]
    with Listener(socket_path, first_of(rules)) as listener:
        parts = run(make_config(tmp_path / "parts", *keys, "learner.max_steps=2"))
        resumed = make_config(parts, *keys, "learner.max_steps=4", "run.resume=true")
        written = (parts / "rehearsal.jsonl").read_bytes()
        shutil.move(parts / "rehearsal.jsonl", tmp_path)
        with pytest.raises(RaftError, match=r"rehearsal\.jsonl: gone, .*; put it back"):
            run(resumed)
        shutil.move(tmp_path / "rehearsal.jsonl", parts)
        run(with_unused_changed(resumed))
    assert len(listener.killed) == 3
    assert (parts / "rehearsal.jsonl").read_bytes() == written == (whole / "rehearsal.jsonl").read_bytes()
    assert outcome(parts) == outcome(whole)


def test_the_original_models_answers_are_replayed_without_rollouts_and_resumed_bit_for_bit(
    tmp_path: Path, make_config: MakeConfig, prompts: Path
) -> None:
    keys = [*OWN, "distill.method=sft", "distill.rehearsal.kind=replay", f"distill.rehearsal.prompts={prompts}"]
    whole = run(make_config(tmp_path / "whole", *keys, "learner.max_steps=4", "learner.checkpoint_every=2"))
    answers = lines(whole / "rehearsal.jsonl")
    assert len(answers) == 5
    assert all(isinstance(line["answer"], str) and isinstance(line["truncated"], bool) for line in answers)
    assert not list((whole / "logs").glob("rollout-*"))
    metrics = lines(whole / "metrics.jsonl")
    for line in metrics:
        assert (line["rows"], line["rehearsal_rows"], line["rehearsal_length"]) == (4, 2, None)
        assert line["loss"] == pytest.approx(line["sft_loss"] + 2.0 * line["rehearsal_ce"], rel=1e-9)
        assert line["rehearsal_ce"] > 0

    assert written_anew(make_config(tmp_path / "anew", *keys)) == (whole / "rehearsal.jsonl").read_bytes()
    parts = cut_back(whole, tmp_path / "parts", 2)
    resumed = make_config(parts, *keys, "learner.max_steps=4", "learner.checkpoint_every=2", "run.resume=true")
    run(with_unused_changed(resumed))
    assert outcome(parts) == outcome(whole)


def test_the_kl_on_given_answers_needs_no_engine_and_is_the_same_when_resumed_or_watched(
    tmp_path: Path, make_config: MakeConfig, prompts: Path
) -> None:
    asft = ["distill.method=opd", "distill.off_policy=true", "distill.loss=dft", "distill.temperature=1.0"]
    asft += ["distill.balance=fixed", "distill.fixed_lambda=0.1", "distill.rehearsal.kind=replay_kl"]
    keys = [*OWN, *asft, f"distill.rehearsal.prompts={prompts}", "learner.checkpoint_every=1", "learner.max_steps=2"]
    keys += ["distill.rehearsal.front_load=1.0"]
    whole = run(make_config(tmp_path / "whole", *keys))
    metrics = lines(whole / "metrics.jsonl")
    # At this temperature loss and drift differ by front-loading alone.
    assert metrics[1]["rehearsal_kl"] != pytest.approx(metrics[1]["drift"], rel=1e-3)
    # At first the student is the original model; what it is trained on takes it away from there.
    assert metrics[0]["kl_loss"] < 1e-3 < metrics[1]["kl_loss"]
    assert metrics[0]["rehearsal_kl"] < 1e-3 < metrics[1]["rehearsal_kl"]
    for line in metrics:
        total = line["sft_loss"] + 0.1 * line["kl_loss"] + 2.0 * line["rehearsal_kl"]
        assert line["loss"] == pytest.approx(total, rel=1e-9)
        assert line["staleness"] == 0
    parts = cut_back(whole, tmp_path / "parts", 1)
    run(with_unused_changed(make_config(parts, *keys, "run.resume=true")))
    assert outcome(parts) == outcome(whole)
    watched = run(make_config(tmp_path / "watched", *keys, *watching(tmp_path), "eval.every=2"))
    assert outcome(watched) == outcome(whole)
    found = [(line["step"], line["drift"] > 0) for line in lines(watched / "evaluations.jsonl")]
    assert found == [(0, False), (2, True)]


def test_plain_fine_tuning_rehearses_now_and_then_and_two_sharded_ranks_do_and_measure_what_one_does(
    tmp_path: Path, make_config: MakeConfig, prompts: Path
) -> None:
    keys = [*OWN, "distill.method=sft", "learner.max_steps=3", f"distill.rehearsal.prompts={prompts}"]
    keys += ["distill.rehearsal.every=2", *watching(tmp_path)]
    one = run(make_config(tmp_path / "one", *keys, "learner.max_tokens_per_microbatch=80"))
    sharded = make_config(tmp_path / "two", *keys, "learner.num_workers=2", "learner.zero_stage=3")
    two = run(with_unused_changed(sharded))
    for a, b in zip(lines(one / "metrics.jsonl"), lines(two / "metrics.jsonl"), strict=True):
        assert a["kl_loss"] is a["lambda"] is a["response_length"] is None
        # The first of two steps rehearses for both.
        assert (a["rehearsal_rows"], a["rehearsal_kl"] is None) == ((0, True) if a["step"] % 2 else (2, False))
        assert a["loss"] == pytest.approx(a["sft_loss"] + 2 * 2.0 * (a["rehearsal_kl"] or 0), rel=1e-9)
        for key in ("sft_loss", "rehearsal_kl", "loss", "grad_norm"):
            assert (a[key] or 0) == pytest.approx(b[key] or 0, rel=1e-3, abs=1e-6)
        assert a["rehearsal_length"] == b["rehearsal_length"]
    drifts = [[line["drift"] for line in lines(each / "evaluations.jsonl")] for each in (one, two)]
    assert drifts[0] == pytest.approx(drifts[1], rel=1e-3, abs=1e-9)
    assert drifts[1][-1] > 0
    sampled = [line["row"] for line in lines(one / "trace.jsonl") if line["version"] is not None]
    assert len(sampled) == 4
    assert set(sampled) <= set(range(10, 15))
    assert [line["staleness"] for line in lines(one / "metrics.jsonl")] == [0, None, 0]
