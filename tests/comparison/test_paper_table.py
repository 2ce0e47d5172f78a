"""The preset `paper_table` makes the paper's table, here with the tiny model and a judge behind a server."""

import json

import pytest
from faulty_server import faulty_server, says

from actors.compare import compare
from raft_ray.config import settings

TINY = """
model.path=random:tiny model.context=512 data.train=domain:chemistry data.test=domain:chemistry data.limit=8
refine.tau=0 refine.attempts=1 refine.candidates=1 refine.rounds=1 refine.max_new_tokens=8
rollout.max_new_tokens=8 rollout.kv_cache_gib=0.125 rollout.threads=1 teacher.threads=1 learner.threads=1
learner.global_batch_size=4 learner.max_steps=2 learner.zero_stage=0 distill.top_k=64
eval.entailment_model=null eval.facts_rows=0 eval.domain_rows=4 eval.ifeval_rows=2 eval.general_rows=2 eval.open_rows=3
eval.domain_max_new_tokens=8 eval.ifeval_max_new_tokens=8 eval.general_max_new_tokens=8 eval.open_max_new_tokens=8
"""


@pytest.mark.timeout(1800)
def test_six_methods_get_the_papers_three_scores(ray_cluster, tmp_path):
    with faulty_server(lambda *_: says('{"reason": "It will do.", "score": 0.75}')) as server:
        judge = [f"refine.models.strong={{base_url: '{server.url}', model: judge}}", "eval.judges=[strong]"]
        page = compare(settings.load("paper_table", [*TINY.split(), *judge, f"run.dir={tmp_path / 'run'}"]))

    result = json.loads((tmp_path / "run" / "compare.json").read_text())
    assert result["methods"].keys() == {"base", "sft", "sdft", "opd", "fapm", "raft"}
    assert not result["failed"]
    for method in result["methods"].values():
        scores = method["scores"]
        assert (scores["domain"]["mean"], scores["open"]["mean"]) == (1, 0.75)
        assert 0 <= scores["ifeval"]["mean"] <= 1
    assert page.is_file()
