"""One CPU engine samples several steps in a call, and the learner packs only the weights that it loads."""

import pytest
from run_files import cut_back, lines, run

pytestmark = pytest.mark.usefixtures("ray_cluster")


def test_a_run_that_is_resumed_within_a_call_trains_the_same_rows(make_config, tmp_path):
    keys = ["sync.max_staleness=2", "learner.max_steps=7", "learner.epochs=7", "learner.checkpoint_every=4"]
    keys += ["rollout.actors=1", *(f"{role}.threads=null" for role in ("rollout", "teacher", "learner"))]
    whole = run(make_config(tmp_path / "whole", *keys))
    resumed = run(make_config(cut_back(whole, tmp_path / "resumed", 4), *keys, "run.resume=true"))

    def packed(folder):
        return [line["step"] for line in lines(folder / "metrics.jsonl") if line["sync_bytes"]]

    def trained(folder):
        return [(line["step"], line["epoch"], line["row"]) for line in lines(folder / "trace.jsonl")]

    assert (packed(whole), packed(resumed)) == ([0, 3, 6], [0, 3, 4])
    assert trained(resumed) == trained(whole)
    assert [line["staleness_max"] for line in lines(whole / "metrics.jsonl")] == [0, 1, 2, 0, 1, 2, 0]
