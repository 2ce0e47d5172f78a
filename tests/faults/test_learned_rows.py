"""A training in which rows rest and that ends early, on two ranks and resumed."""

from collections import Counter

import pytest
from run_files import cut_back, lines, outcome, run

from raft_ray.runs.trained import read_trained

pytestmark = pytest.mark.usefixtures("ray_cluster")


def test_learned_rows_rest_and_a_resumed_run_ends_at_the_same_step(make_config, tmp_path):
    # Every answer has this probability, so all rows are learned after two epochs.
    keys = ["learner.learned_at=1e-300", "distill.method=sft", "learner.num_workers=2", "data.limit=4"]
    keys += ["learner.global_batch_size=4", "learner.epochs=9", "learner.max_steps=null", "learner.checkpoint_every=3"]
    whole = run(make_config(tmp_path / "whole", *keys))
    resumed = run(make_config(cut_back(whole, tmp_path / "resumed", 3), *keys, "run.resume=true"))

    assert outcome(resumed) == outcome(whole)
    assert [line["resting_rows"] for line in lines(whole / "metrics.jsonl")] == [0, 0, 3, 1, 3]
    trace = lines(whole / "trace.jsonl")
    assert Counter((line["epoch"], line["row"]) for line in trace) == Counter(divmod(each, 4) for each in range(20))
    assert sum("resting" in line for line in trace) == 7
    made = read_trained(whole / "model")
    assert (made.steps, made.weights_of) == (9, 5)
    assert "all rows were learned after 2 steps" in made.why
