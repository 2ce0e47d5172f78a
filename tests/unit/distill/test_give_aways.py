"""The student is not taught the words with which its teacher cites the reference, except under the preset `paper`."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from released import RELEASES, unpack

from actors.distill.teacher_actor import TeacherActor
from raft_ray import models
from raft_ray.config import settings
from raft_ray.config.resume import keep_earlier_values
from raft_ray.data import Row
from raft_ray.distill import give_aways
from raft_ray.distill.encoding import encode
from raft_ray.distill.losses import topk_kl
from raft_ray.distill.order import SampleId
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.models.locations import teacher_folders
from raft_ray.models.prompts import EncodedRow, EncodedRows

BASED, SPACE_BASED, REFERENCE = 1, 2, 3


def trajectory(row, token_ids=(0,)):
    return Trajectory(SampleInfo(SampleId(0, row), 0, len(token_ids), False, ""), np.array(token_ids, np.int32))


def gradient(row):
    """Returns the KL's gradient for an undecided student's six logits, from a teacher that wants to say "Based"."""
    table = EncodedRows([row])
    table.give_aways = [[BASED, SPACE_BASED], [REFERENCE]]
    logprobs = np.log([[0.1, 0.6, 0.01, 0.2, 0.05, 0.04]]).astype(np.float16)
    logprobs.flags.writeable = False  # The teacher keeps them.
    sample = give_aways.without_give_aways(Sample(trajectory(0), np.arange(6, dtype=np.int32)[None], logprobs), table)
    logits = torch.zeros(1, 1, 6, requires_grad=True)
    targets = (torch.tensor(each)[None] for each in (sample.teacher_ids, sample.teacher_logprobs))
    topk_kl(logits, *targets, torch.ones(1, 1), 1.5).backward()
    return logits.grad.flatten().tolist()


@pytest.mark.parametrize(
    ("changes", "untouched"),
    [
        ({}, [BASED, SPACE_BASED, REFERENCE]),
        ({"answer": [SPACE_BASED]}, [REFERENCE]),
        ({"stream": "rehearsal"}, []),
    ],
)
def test_the_kl_leaves_out_the_give_aways_that_a_rows_answer_lacks(changes, untouched):
    found = gradient(replace(EncodedRow(0, [5], [4], [4, 5]), **changes))

    assert [token for token, value in enumerate(found) if value == 0] == untouched


def test_a_word_is_masked_in_every_spelling_that_is_one_token():
    vocabulary = {"Based": [7], " Based": [8], " based": [9], "hint": [4, 5]}
    chat = SimpleNamespace(content=lambda text: vocabulary.get(text, [0, 0]))

    assert list(filter(None, give_aways.give_away_tokens(chat))) == [[7, 8, 9]]


@pytest.mark.parametrize(("preset", "is_mended"), [("raft", True), ("auto", True), ("paper", False)])
def test_only_the_papers_teacher_is_told_to_use_a_reference_and_may_cite_it(preset, is_mended, tmp_path, monkeypatch):
    monkeypatch.setattr("actors.distill.teacher_actor.log_to_file", lambda *_: None)
    monkeypatch.setattr(give_aways, "WORDS", ("z",))  # The tiny model's vocabulary has few whole words.
    keys = [f"model.path={models.TINY}", "data.train=rows.csv", "distill.top_k=100000", "rollout.max_new_tokens=8"]
    config, folder = settings.load(preset, keys), models.resolve(models.TINY)
    chat = models.load_chat(folder, config.model)
    table, _ = encode(config, folder, [Row(0, 1, [{"role": "user", "content": "Why?"}], "So.", ["So."])])
    with torch.no_grad():  # The actor turns gradients off for its process.
        actor = TeacherActor(config.plan, folder, table, "teacher", str(tmp_path), teacher_folders(config.plan, folder))
        _, sample = actor.score([trajectory(0, [11, 12])])
    masked = sample.teacher_ids[np.isinf(sample.teacher_logprobs)]

    assert {chat.tokenizer.decode([token]).strip().lower() for token in masked} == ({"z"} if is_mended else set())
    assert ("Background reference knowledge" in chat.tokenizer.decode(table[0].teacher_prompt)) != is_mended


@pytest.mark.parametrize("release", RELEASES)
def test_a_run_that_began_with_the_papers_teacher_resumes_with_it(release, tmp_path):
    config = settings.load("raft", [f"run.dir={unpack(release, 'interrupted', tmp_path)}"])
    keep_earlier_values(config, [])

    assert (config.teacher.template, config.teacher.mask_give_aways) == ("teacher", False)
