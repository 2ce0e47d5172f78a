"""A stage's hash follows its inputs, and has the value that stored runs hold."""

import pytest

from raft_ray.config import settings
from raft_ray.data import Row
from raft_ray.runs import stage_inputs
from raft_ray.storage.hashing import hashed, joint_hash

ENDPOINT = "refine.models.large={base_url: 'http://localhost:1/v1', model: m}"
KEYS = [
    *("model.path=random:tiny", "model.dtype=float32", ENDPOINT, "refine.rewriter=large", "refine.fuser=none"),
    *("data.documents.writer=large", "eval.ifeval_rows=0", "eval.judges=[large]"),
]


def refine_hash(*keys):
    return joint_hash(stage_inputs.refine_inputs(settings.load("raft", [*KEYS, *keys])))


def test_the_hashes_are_those_that_stored_runs_hold(tmp_path):
    config = settings.load("raft", [*KEYS, "teacher.template=teacher"])  # A stored run keeps its template.
    config.model.path = str(tmp_path)
    (tmp_path / "model.safetensors").write_bytes(b"weights")
    test = [Row(0, 1, [{"role": "user", "content": "Which?"}], "iron", ["iron"])]

    assert refine_hash().startswith("7f45748ef42da30d")
    assert joint_hash(stage_inputs.gap_inputs(config, [])).startswith("2a56479f2309b0e7")
    assert hashed(stage_inputs.evaluation_inputs(config, test), repr) == {
        "data.test": "0aa80316b526",
        "eval.general": "ebac275bac94",
        "eval.tasks": "4f53cda18c2b",
        "eval.open": "4f53cda18c2b",
        "eval.judge_prompt": "efe5bd4f2fe1",
        "eval.open_prompt": "a4e43ee12e9a",
        "eval.judges": "e8d6f936735b",
    }


@pytest.mark.parametrize(
    "key",
    [
        *("refine.tau=0.9", "refine.judges=[exact]", "refine.temperature=0.1", "refine.batch=32", "run.seed=1"),
        *("refine.embedder=other", "refine.models.large.model=n"),
    ],
)
def test_rows_are_refined_anew_after_a_change_that_affects_them(key):
    assert refine_hash(key) != refine_hash()


def test_refined_rows_outlast_a_change_of_resources():
    keys = ["refine.actors=2", "refine.workers=5", "refine.max_workers=9", "refine.models.large.concurrency=3"]
    assert refine_hash(*keys) == refine_hash()


@pytest.mark.parametrize(
    ("role", "fields"), [("rewrite", "{prompt} {answer}"), ("fuse", "{prompt} {answer} {rewrite}")]
)
def test_refined_rows_follow_the_text_of_a_prompt_file_and_not_its_name(role, fields, tmp_path):
    def with_prompt(name, text):
        (tmp_path / name).write_text(f"{text} {fields}")
        return refine_hash("refine.fuser=large", f"refine.{role}_prompt={tmp_path / name}")

    assert with_prompt("a.txt", "Reword:") == with_prompt("b.txt", "Reword:") != with_prompt("a.txt", "Shorten:")


def test_rows_are_filtered_anew_once_the_embedders_folder_has_other_files(tmp_path):
    before = refine_hash(f"refine.embedder={tmp_path}")
    (tmp_path / "model.safetensors").write_bytes(b"others")
    assert refine_hash(f"refine.embedder={tmp_path}") != before
