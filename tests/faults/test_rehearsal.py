"""Runs with rehearsal of every kind end the same when they are resumed, or their processes die.

Runs that must equal another have other values of all keys which their method has no use for.
"""

import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from listener import Listener, first_of, once
from own_config import with_unused_changed
from rehearsal_fixture import OWN, given, rehearsal_prompts, watching
from run_files import cut_back, lines, outcome, run

from raft_ray import models
from raft_ray.config import Config
from raft_ray.errors import RaftError

pytestmark = pytest.mark.usefixtures("ray_cluster")
MakeConfig = Callable[..., Config]


def written_anew(config: Config) -> bytes:
    """The `rehearsal.jsonl` that a new run begins with, without its training."""
    folder, run_dir = models.resolve(models.TINY), Path(config.run.dir)
    run_dir.mkdir()
    chat, context = models.load_chat(folder, config.model), models.model_context(folder, config.model)
    rehearsal_prompts(config, chat, context, run_dir)
    return (run_dir / "rehearsal.jsonl").read_bytes()


def test_a_run_with_prompts_of_its_model_and_a_limit_on_its_drift_is_resumed_bit_for_bit_whoever_dies(
    tmp_path: Path, make_config: MakeConfig, socket_path: Path
) -> None:
    keys = [*OWN, "distill.rehearsal.max_drift=1e-5", "learner.checkpoint_every=2"]
    whole = run(make_config(tmp_path / "whole", *keys, "learner.max_steps=4"))
    metrics, trace = lines(whole / "metrics.jsonl"), lines(whole / "trace.jsonl")
    assert len(lines(whole / "rehearsal.jsonl")) == 5
    (event,) = (line for line in lines(whole / "events.jsonl") if line["what"] == "rehearsal")
    assert event["text"].startswith("5 prompts that the model wrote, ")
    # At first the student is its own teacher.
    assert metrics[0]["rehearsal_kl"] < 1e-3 < metrics[-1]["rehearsal_kl"]
    assert metrics[-1]["lr"] < metrics[0]["lr"]
    for line in metrics:
        assert (line["rows"], line["rehearsal_rows"]) == (4, 2)
        assert 1 <= line["response_length"] <= 8
        assert 1 <= line["rehearsal_length"] <= 12
        total = line["sft_loss"] + line["lambda"] * line["kl_loss"] + 2.0 * line["rehearsal_kl"]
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
        with pytest.raises(RaftError, match=r"rehearsal\.jsonl: is missing, .*; put it back"):
            run(resumed)
        shutil.move(tmp_path / "rehearsal.jsonl", parts)
        run(with_unused_changed(resumed))
    assert len(listener.killed) == 3
    assert (parts / "rehearsal.jsonl").read_bytes() == written == (whole / "rehearsal.jsonl").read_bytes()
    assert outcome(parts) == outcome(whole)


def test_the_original_models_answers_are_replayed_without_rollouts_and_resumed_bit_for_bit(
    tmp_path: Path, make_config: MakeConfig
) -> None:
    keys = [*OWN, "distill.method=sft", "distill.rehearsal.kind=replay", given(tmp_path)]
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
    tmp_path: Path, make_config: MakeConfig
) -> None:
    asft = ["distill.method=opd", "distill.off_policy=true", "distill.loss=dft", "distill.temperature=1.0"]
    asft += ["distill.balance=fixed", "distill.fixed_lambda=0.1", "distill.rehearsal.kind=replay_kl"]
    keys = [*OWN, *asft, given(tmp_path), "learner.checkpoint_every=1", "learner.max_steps=2"]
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
