"""The teacher scores stored responses, and answers that the student says exactly, only once."""

import numpy as np
import pytest
from step_fixture import tiny_model

from raft_ray.config import Config, Method
from raft_ray.distill import reused_targets
from raft_ray.distill.order import SampleId
from raft_ray.distill.reused_targets import ReusingTeacher
from raft_ray.distill.teacher import score
from raft_ray.distill.trajectory import SampleInfo, Trajectory
from raft_ray.models.prompts import EncodedRow, EncodedRows

ANSWER = [5, 6, 2]
TABLE = EncodedRows(
    [
        EncodedRow(0, [3, 4], ANSWER, [3, 4, *ANSWER, 3, 4]),
        *(EncodedRow(row, [3, row], [], [3, row], response=(7, 8, 9)[: 1 + row % 3]) for row in range(1, 20)),
    ]
)


@pytest.fixture(autouse=True)
def own_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path))
    monkeypatch.setenv("RAFT_RAY_REUSE", "1")


def started(staleness=0, identity="tiny"):
    config, model, passes = Config(), tiny_model(0).eval(), []
    config.sync.max_staleness = staleness
    model.model.register_forward_hook(lambda *_: passes.append(1))
    return ReusingTeacher(model, config.plan, TABLE, identity), passes


def said(row, response=None):
    ids = np.array(response or TABLE[row].response, dtype=np.int32)
    return Trajectory(SampleInfo(SampleId(0, row), 0, len(ids), False, ""), ids)


@pytest.mark.parametrize("room", [2**29, 30_000])
def test_reused_targets_are_those_of_a_plain_pass(monkeypatch, room):
    monkeypatch.setattr(reused_targets, "MAX_BYTES", room)
    trajectories = [said(7), said(0, ANSWER), said(2), said(0, [9, 9]), said(19)]
    prompts = [TABLE[each.info.sample_id.row].teacher_prompt for each in trajectories]
    expected = score(tiny_model(0).eval(), prompts, [each.token_ids for each in trajectories], top_k=512, tokens=99)
    teacher, _ = started(staleness=3)

    for plain, reused in zip(expected * 2, teacher(trajectories) + teacher(trajectories), strict=True):
        assert np.array_equal(plain[0], reused[0])
        assert np.allclose(plain[1], reused[1], rtol=2e-3)


@pytest.mark.parametrize(("staleness", "response", "expected"), [(3, ANSWER, 1), (3, [5, 9], 2), (0, ANSWER, 2)])
def test_only_an_exact_answer_is_reused_and_only_with_staleness(staleness, response, expected):
    teacher, passes = started(staleness)
    teacher([said(0, response)])
    teacher([said(0, response)])
    assert len(passes) == expected


def test_off_policy_answers_are_scored_once_in_each_wording():
    config, model, passes = Config(), tiny_model(0).eval(), []
    config.distill.method, config.distill.off_policy = Method.opd, True
    table = EncodedRows([EncodedRow(0, [3, 4], ANSWER, [3, 4])])
    table.add_wording(EncodedRow(0, [3, 9], ANSWER, [3, 9]))
    expected = score(model, [[3, 4], [3, 9]], [np.array(ANSWER)] * 2, top_k=512, tokens=99)
    model.model.register_forward_hook(lambda *_: passes.append(1))
    teacher = ReusingTeacher(model, config.plan, table, "tiny")

    for epoch in range(6):
        ((ids, _, _),) = teacher([Trajectory(SampleInfo(SampleId(epoch, 0), 0, 3, False, ""), np.array(ANSWER))])
        assert np.array_equal(ids, expected[epoch % 2][0])
    assert len(passes) <= 2


def test_a_later_run_of_the_same_model_reads_stored_targets_from_the_cache(tmp_path):
    first = started()[0]([said(row) for row in range(1, 20)])[10]

    def passes_of(identity):
        teacher, passes = started(identity=identity)
        assert np.array_equal(teacher([said(11)])[0][1], first[1])
        return len(passes)

    assert (passes_of("tiny"), passes_of("another")) == (0, 1)
    for entry in (tmp_path / "generations").iterdir():
        entry.write_bytes(entry.read_bytes()[:-9])
    assert passes_of("tiny") == 1
