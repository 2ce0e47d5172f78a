"""A learner as its own teacher: its base's targets, bit for bit, in a teacher actor's batches, without a copy."""

import gc
from functools import partial
from typing import Any

import numpy as np
import pytest
import torch
from step_fixture import TEMPERATURE, rows_and_samples, tiny_model
from transformers import PreTrainedModel

from actors.distill.base_teacher import score_with_base
from raft_ray.config import Config, LoraConfig, settings
from raft_ray.distill.order import SampleId
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.distill.teacher import TopK, score, teacher_prompt
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.models.adapters import add_adapter
from raft_ray.models.prompts import EncodedRow, EncodedRows

KEPT, TOKENS = 12, 40
LORA = LoraConfig(rank=3, alpha=12, dropout=0.5)


def config(*keys: str) -> Config:
    return settings.load("smoke", [f"distill.top_k={KEPT}", f"teacher.tokens={TOKENS}", *keys])


def trained_student(lora: LoraConfig = LORA, dtype: torch.dtype = torch.float32) -> Student:
    """With an adapter that is far from nothing, in training."""
    model: Any = tiny_model(0).to(dtype)
    add_adapter(model, lora, seed=7)
    drawn = torch.Generator().manual_seed(1)
    with torch.no_grad():
        for parameter in model.parameters():
            if parameter.requires_grad:
                parameter.add_(torch.randn(parameter.shape, generator=drawn).to(dtype))
    return Student(model, TEMPERATURE).train()


def two_rollout_batches() -> tuple[list[EncodedRow], list[list[Trajectory]]]:
    """Rows 0 to 6, of which 5 and 6 rehearse, in two rollout batches."""
    rows, samples = rows_and_samples(7)
    rows = [EncodedRow(row.row, row.prompt, [], row.prompt) if row.row > 4 else row for row in rows]
    made = [sample.trajectory for sample in samples]
    return rows, [made[:4], made[4:]]


def own_teacher(rows: list[EncodedRow], made: list[Trajectory], dtype: torch.dtype = torch.float32) -> list[TopK]:
    """What a teacher actor makes of a rollout batch."""
    model = tiny_model(0).to(dtype).eval()
    prompts = [rows[each.info.sample_id.row].teacher_prompt for each in made]
    return score(model, prompts, [each.token_ids for each in made], top_k=KEPT, tokens=TOKENS)


def same(sample: Sample, target: TopK) -> bool:
    ids, logprobs, _ = target
    assert (sample.teacher_ids.dtype, sample.teacher_logprobs.dtype) == (np.int32, np.float16)
    return np.array_equal(sample.teacher_ids, ids) and np.array_equal(sample.teacher_logprobs, logprobs)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("dora", [False, True])
def test_targets_are_a_teacher_actors_bit_for_bit_whatever_the_adapter_has_learned(
    dora: bool, dtype: torch.dtype
) -> None:
    lora = LoraConfig(rank=3, alpha=12, dropout=0.5, dora=dora)
    student = trained_student(lora, dtype)
    rows, batches = two_rollout_batches()
    given = [(each.info, made) for made in batches for each in made]
    scored = score_with_base(student, config().plan, EncodedRows(rows), given, lambda count: count)
    wanted = [target for made in batches for target in own_teacher(rows, made, dtype)]
    assert [info.sample_id.row for info, _ in scored] == list(range(7))
    assert all(same(sample, target) for (_, sample), target in zip(scored, wanted, strict=True))
    assert all(info == sample.info(mass) for (info, sample), (*_, mass) in zip(scored, wanted, strict=True))
    # The adapter is of weight: with it they are others.
    with torch.no_grad():
        prompts, responses = [row.teacher_prompt for row in rows[:4]], [t.token_ids for t in batches[0]]
        adapted = score(student.model.eval(), prompts, responses, top_k=KEPT, tokens=TOKENS)
    assert not any(same(sample, target) for (_, sample), target in zip(scored, adapted, strict=False))


def test_a_rank_scores_its_part_of_a_rollout_batch() -> None:
    rows, batches = two_rollout_batches()
    part = [batches[0][1], batches[0][3], batches[1][2]]
    given = [(each.info, batches[each.info.sample_id.row // 4]) for each in part]
    scored = score_with_base(trained_student(), config().plan, EncodedRows(rows), given, lambda count: count)
    wanted = [*own_teacher(rows, part[:2]), *own_teacher(rows, part[2:])]
    assert all(same(sample, target) for (_, sample), target in zip(scored, wanted, strict=True))


def test_reference_dropout_hides_the_answer_of_its_share_of_rows_which_seed_and_epoch_choose() -> None:
    table = EncodedRows(EncodedRow(i, [1], [2], [1, 2]) for i in range(1000))

    def hidden(share: float, seed: int = 0, epoch: int = 0) -> set[int]:
        made = config(f"teacher.reference_dropout={share}", f"run.seed={seed}")
        return {row for row in table if teacher_prompt(table, SampleId(epoch, row), made.plan) == [1]}

    assert not hidden(0)
    assert hidden(0.3) == hidden(0.3)
    assert len(hidden(0.3)) == pytest.approx(300, abs=45)  # three standard deviations, as below
    for other in (hidden(0.3, seed=1), hidden(0.3, epoch=1)):
        assert len(hidden(0.3) & other) == pytest.approx(90, abs=27)


def test_a_row_whose_reference_is_dropped_is_scored_on_the_students_prompt() -> None:
    rows, batches = two_rollout_batches()
    given = [(each.info, batches[0]) for each in batches[0]]
    dropping = config("teacher.reference_dropout=0.9999")
    scored = score_with_base(trained_student(), dropping.plan, EncodedRows(rows), given, lambda count: count)
    plain = own_teacher([EncodedRow(row.row, row.prompt, row.answer, row.prompt) for row in rows], batches[0])
    for (_, sample), hidden, shown in zip(scored, plain, own_teacher(rows, batches[0]), strict=True):
        assert same(sample, hidden)
        assert not same(sample, shown)


def test_scoring_leaves_the_training_as_it_is_and_holds_no_other_model() -> None:
    rows, samples = rows_and_samples(4)
    (batch,) = make_micro_batches(rows, samples, total=4, tokens=500, share_prompt=True)

    def trains(student: Student) -> list[torch.Tensor]:
        torch.manual_seed(3)
        if scores:
            made = [sample.trajectory for sample in samples]
            given = [(each.info, made) for each in made]
            gc.collect()
            before = sum(issubclass(type(each), PreTrainedModel) for each in gc.get_objects())
            score_with_base(student, config().plan, EncodedRows(rows), given, lambda count: count)
            assert sum(issubclass(type(each), PreTrainedModel) for each in gc.get_objects()) == before
        learned = [parameter for parameter in student.parameters() if parameter.requires_grad]
        losses = student(batch)
        return [losses, *torch.autograd.grad(losses.sum(), learned)]

    scores = False
    plain = trains(trained_student())
    scores = True
    after = trains(trained_student())
    assert len(after) == len(plain) > 1
    assert all(torch.equal(one, other) for one, other in zip(after, plain, strict=True))


@pytest.mark.parametrize(("stage", "passes"), [(2, 1), (3, 4)])
def test_ranks_make_as_many_passes_where_each_gathers_parameters(stage: int, passes: int) -> None:
    student = trained_student()
    made: list[Any] = []

    class Engine:
        eval, train = staticmethod(student.eval), staticmethod(student.train)

        def __call__(self, work: Any) -> Any:
            assert not student.training
            made.append(work)
            return student(work)

    rows, _ = two_rollout_batches()
    trajectory = Trajectory(SampleInfo(SampleId(0, 0), 0, 2, False, "rollout-0"), np.array([3, 4], np.int32))

    def most(count: int) -> int:
        # Any pass may be one that another rank does not make yet.
        assert len(made) in (0, 4)
        return 4

    scored = partial(
        score_with_base, Engine(), config(f"learner.zero_stage={stage}").plan, EncodedRows(rows), most=most
    )
    assert len(scored([(trajectory.info, [trajectory])])) == 1
    assert len(made) == passes
    assert student.training
    assert scored([]) == []
    assert len(made) == (passes if stage < 3 else passes + 4)
