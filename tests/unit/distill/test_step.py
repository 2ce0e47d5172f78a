"""A step's losses, λ and gradients: the same however the batch is cut, and right against a direct computation."""

from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from itertools import chain, product

import numpy as np
import pytest
import torch
from step_fixture import TEMPERATURE, rows_and_samples, tiny_model
from torch import Tensor

from raft_ray.config import Response
from raft_ray.config.streams import TABLE, Stream
from raft_ray.distill.balancers import Balancer, EmaBalancer
from raft_ray.distill.losses import front_loaded, topk_kl
from raft_ray.distill.order import SampleId
from raft_ray.distill.step import StepLosses, train_step
from raft_ray.distill.student import MicroBatch, Student, empty_micro_batch, join_streams, make_micro_batches
from raft_ray.distill.teacher import forward_passes, score
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.errors import RaftError
from raft_ray.models.head import micro_batches
from raft_ray.models.prefix_tree import enable_prefix_trees
from raft_ray.models.prompts import EncodedRow

WEIGHT = 2.0
"""Of rehearsal."""
ALL = (slice(None),)
Rows = tuple[list[EncodedRow], list[Sample] | None]


class PlainEngine:
    """The three calls of a DeepSpeed engine on plain torch."""

    def __init__(self, model: torch.nn.Module | None = None) -> None:
        self.student = Student(model or tiny_model(0), TEMPERATURE)
        self.updates = 0

    def __call__(self, batch: MicroBatch) -> Tensor:
        losses: Tensor = self.student(batch)
        return losses

    def backward(self, loss: Tensor) -> None:
        loss.backward()

    def step(self) -> None:
        self.updates += 1


def sampled_prompts(count: int, teacher_seed: int = 1) -> tuple[list[EncodedRow], list[Sample]]:
    """Rehearsal rows of different lengths: both models read the same prompt."""
    random = np.random.default_rng(5)
    rows, responses = [], []
    for i in range(count):
        prompt = random.integers(3, 40, 2 + i).tolist()
        rows.append(EncodedRow(100 + i, prompt, [], prompt))
        responses.append(random.integers(3, 40, 1 + (3 * i) % 7).astype(np.int32))
    teacher = tiny_model(teacher_seed).eval()
    scored = score(teacher, [row.teacher_prompt for row in rows], responses, top_k=12, tokens=64)
    samples = [
        Sample(
            Trajectory(SampleInfo(SampleId(0, row.row), 0, len(response), False, "rollout-0"), response), ids, values
        )
        for row, response, (ids, values, _) in zip(rows, responses, scored, strict=True)
    ]
    return rows, samples


def replayed_prompts() -> Rows:
    """Rehearsal rows with the original model's answers, one of which was cut before its first word."""
    random = np.random.default_rng(6)
    answers = [random.integers(3, 40, 1 + 2 * i).tolist() for i in range(4)] + [[]]
    rows = [EncodedRow(100 + i, [5, 6, 7 + i], answer, []) for i, answer in enumerate(answers)]
    return rows, None


def rows_of(distils: bool) -> Rows:
    rows, samples = rows_and_samples(6)
    return rows, samples if distils else None


def holding(rows: Rows, front_load: float = 0.0) -> Stream:
    response = Response.none if rows[1] is None else Response.sampled
    return Stream(name="rehearsal", response=response, front_load=front_load, measures_drift=True).holding(WEIGHT)


def rehearsal_loss(losses: StepLosses) -> float:
    return losses.by_stream["rehearsal"].cross_entropy + losses.by_stream["rehearsal"].kl


def numbers(losses: StepLosses) -> list[float]:
    *plain, by_stream = vars(losses).values()
    return [*(value for value in plain if value is not None), *chain(*by_stream.values())]


def stepped(
    balancer: Balancer,
    own: Rows,
    rehearsal: Rows = ([], None),
    tokens: int = 1000,
    parts: Sequence[slice] = ALL,
    *,
    share_prompt: bool = True,
    keep_graph: bool = True,
    front_load: float = 0.0,
) -> tuple[StepLosses, list[Tensor]]:
    """A step on as many ranks as there are `parts` of the rows, one after the other; each has an empty micro-batch."""

    def batches(rows: Rows, part: slice, stream: Stream) -> list[MicroBatch]:
        (all_rows, samples), total = rows, len(rows[0])
        mine = None if samples is None else samples[part]
        made = make_micro_batches(
            all_rows[part], mine, total=total, tokens=tokens, share_prompt=share_prompt, stream=stream
        )
        return [*made, empty_micro_batch(stream)] if total else []

    table = replace(TABLE, response=Response.none if own[1] is None else Response.sampled)
    sums: list[list[float]] = []

    def reduce(values: list[float]) -> list[float]:
        if len(sums) < len(parts):
            sums.append(list(values))
        return [sum(column) for column in zip(*sums, strict=True)]

    # Ranks are stepped once for the sums of all of them, then with these.
    for balance in (balancer,) if len(parts) == 1 else (Balancer(1.0), balancer):
        losses, gradients = [], []
        for part in parts:
            engine = PlainEngine()
            losses.append(
                train_step(
                    engine,
                    batches(own, part, table) + batches(rehearsal, part, holding(rehearsal, front_load)),
                    balancer=deepcopy(balance),
                    ranks=len(parts),
                    keep_graph=keep_graph,
                    reduce=reduce,
                )
            )
            assert engine.updates == 1
            gradients.append([p.grad for p in engine.student.parameters() if p.grad is not None])
    assert all(each == losses[0] for each in losses)
    return losses[0], [torch.stack(each).mean(0) for each in zip(*gradients, strict=True)]


def defined(model: torch.nn.Module, rows: Rows) -> tuple[Tensor, Tensor]:
    """The mean cross-entropy of the answers and the mean KL of the responses, row by row."""
    sft, kl = torch.zeros(()), torch.zeros(())
    for i, row in enumerate(rows[0]):
        if row.answer:
            logits = model(torch.tensor([[*row.prompt, *row.answer]])).logits[0, len(row.prompt) - 1 : -1]
            sft = sft + torch.nn.functional.cross_entropy(logits, torch.tensor(row.answer))
        if rows[1] is not None:
            sample = rows[1][i]
            response = sample.trajectory.token_ids.tolist()
            logits = model(torch.tensor([[*row.prompt, *response]])).logits[:, len(row.prompt) - 1 : -1]
            ids, values = (torch.from_numpy(each)[None] for each in (sample.teacher_ids, sample.teacher_logprobs))
            kl = kl + topk_kl(logits, ids, values, torch.ones(1, len(response)), TEMPERATURE)
    return sft / len(rows[0]), kl / len(rows[0])


@pytest.mark.parametrize("share_prompt", [True, False])
@pytest.mark.parametrize("replays", [False, True])
@pytest.mark.parametrize(
    ("balancer", "distils"), [(EmaBalancer(), False), (EmaBalancer(), True), (Balancer(0.3), True)]
)
def test_the_step_is_sft_plus_lambda_kl_plus_w_times_rehearsal(
    balancer: Balancer, distils: bool, replays: bool, share_prompt: bool
) -> None:
    own, prompts = rows_of(distils), replayed_prompts() if replays else sampled_prompts(4)
    losses, found = stepped(balancer, own, prompts, share_prompt=share_prompt)
    model = tiny_model(0)
    (sft, kl), rehearsal = defined(model, own), sum(defined(model, prompts))
    weight = balancer.weight or (float((sft / kl).detach()) if distils else 0.0)
    whole = sft + weight * kl + WEIGHT * rehearsal
    whole.backward()
    expected = [each.detach() for each in (whole, sft, *([kl] if distils else []), rehearsal)]
    measured = [losses.loss, losses.sft, *([losses.kl] if distils else []), rehearsal_loss(losses)]
    assert measured == pytest.approx([float(each) for each in expected], rel=1e-5)
    assert losses.weight == (pytest.approx(weight, rel=1e-5) if distils else None)
    assert (losses.kl is None) is not distils
    for gradient, parameter in zip(found, model.parameters(), strict=True):
        assert torch.allclose(gradient, parameter.grad, rtol=1e-3, atol=1e-6)


def test_front_loading_takes_its_weight_from_later_tokens() -> None:
    assert front_loaded(3, 1.0) == pytest.approx([18 / 11, 9 / 11, 6 / 11])
    assert front_loaded(3, 0.0) == [1, 1, 1]
    assert front_loaded(1, 0.5) == [1]
    assert front_loaded(0, 0.5) == []
    long = front_loaded(128, 0.5)
    assert (long[0], long[-1], sum(long)) == pytest.approx((12.3, 0.59, 128), rel=5e-3)


@pytest.mark.parametrize("replays", [False, True])
def test_front_loading_weighs_the_rehearsal_loss_but_neither_the_drift_nor_the_domain(replays: bool) -> None:
    own, prompts = rows_of(distils=True), replayed_prompts() if replays else sampled_prompts(4)
    even, _ = stepped(Balancer(0.3), own, prompts)
    losses, found = stepped(Balancer(0.3), own, prompts, 30, (slice(0, 2), slice(2, 6)), front_load=0.5)
    assert (losses.sft, losses.kl, losses.drift) == pytest.approx((even.sft, even.kl, even.drift), rel=1e-5)

    model, rehearsal = tiny_model(0), torch.zeros(())
    for i, row in enumerate(prompts[0]):
        sample = prompts[1][i] if prompts[1] else None
        tokens = sample.trajectory.token_ids.tolist() if sample else row.answer
        logits = model(torch.tensor([[*row.prompt, *tokens]])).logits[0, len(row.prompt) - 1 : -1]
        if sample:
            ids, values = (torch.from_numpy(each) for each in (sample.teacher_ids, sample.teacher_logprobs))
            alone = torch.eye(len(tokens))[:, None]
            each = torch.stack([topk_kl(logits[None], ids[None], values[None], mask, TEMPERATURE) for mask in alone])
        else:
            each = torch.nn.functional.cross_entropy(logits, torch.tensor(tokens, dtype=torch.long), reduction="none")
        if tokens:
            falling = 1 / torch.arange(1, len(tokens) + 1)
            rehearsal = rehearsal + (each.mean() + each @ falling / falling.sum()) / 2 / len(prompts[0])
    assert rehearsal_loss(losses) == pytest.approx(float(rehearsal.detach()), rel=1e-5)
    assert rehearsal_loss(losses) != pytest.approx(rehearsal_loss(even), rel=1e-4)
    sft, kl = defined(model, own)
    (sft + 0.3 * kl + WEIGHT * rehearsal).backward()
    for gradient, parameter in zip(found, model.parameters(), strict=True):
        assert torch.allclose(gradient, parameter.grad, rtol=1e-3, atol=1e-6)


@pytest.mark.parametrize("parts", [ALL, (slice(0, 2), slice(2, 6))], ids=["one rank", "two ranks"])
@pytest.mark.parametrize(
    ("balancer", "distils"),
    [
        (EmaBalancer(), True),
        (Balancer(0.7), True),
        (EmaBalancer(), False),
    ],
    ids=["ema", "fixed", "sft"],
)
def test_accumulation_and_ranks_give_the_single_batchs_losses_and_gradients(
    balancer: Balancer, distils: bool, parts: Sequence[slice]
) -> None:
    own, prompts = rows_of(distils), sampled_prompts(4)
    cuts = [(1, False, False), (30, False, False)]  # tokens, share_prompt, keep_graph
    if distils and isinstance(balancer, EmaBalancer):
        prompts = [], []  # Its λ would make their rounding larger than what is compared.
        cuts += [] if len(parts) > 1 else product((1, 25, 50), (True, False), (True, False))
    whole, want = stepped(balancer, own, prompts)
    assert bool(whole.drift) is bool(prompts[0])
    assert bool(whole.topk_mass) is distils
    for tokens, shares, keeps in cuts:
        cut, found = stepped(balancer, own, prompts, tokens, parts, share_prompt=shares, keep_graph=keeps)
        assert numbers(cut) == pytest.approx(numbers(whole), rel=1e-5)
        for one, other in zip(want, found, strict=True):
            assert torch.allclose(one, other, rtol=1e-3, atol=1e-6)


def test_dropout_hides_the_same_in_both_passes_of_a_step() -> None:
    """The losses that λ comes from are those whose gradients are taken."""
    rows, samples = rows_and_samples(5)
    model = tiny_model(0)
    for layer in model.model.layers:
        layer.self_attn.attention_dropout = 0.5
    engine, taken = PlainEngine(model.train()), list[Tensor]()
    engine.student.register_forward_hook(lambda _, __, losses: taken.append(losses.detach()))
    batches = make_micro_batches(rows, samples, total=5, tokens=30, share_prompt=True)
    assert len(batches) > 1
    train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=False, reduce=list)
    first, second = taken[: len(batches)], taken[len(batches) :]
    assert all(torch.equal(one, other) for one, other in zip(first, second, strict=True))


@pytest.mark.parametrize(
    ("balancer", "distils"), [(EmaBalancer(), False), (Balancer(1.0), True), (EmaBalancer(), True)]
)
def test_a_loss_that_is_no_number_makes_no_update(balancer: Balancer, distils: bool) -> None:
    model = tiny_model(0)
    with torch.no_grad():
        model.lm_head.weight[0, 0] = float("nan")
    engine = PlainEngine(model)
    batches = make_micro_batches(*rows_of(distils), total=6, tokens=1000, share_prompt=True)
    with pytest.raises(RaftError, match="losses must be finite"):
        train_step(engine, batches, balancer=balancer, ranks=1, keep_graph=True, reduce=list)
    assert engine.updates == 0


def test_a_loss_that_is_no_number_in_a_prompt_makes_no_update() -> None:
    prompts, answered = sampled_prompts(2)
    answered[0].teacher_logprobs[0, 0] = np.nan
    with pytest.raises(RaftError, match=r"of rehearsal are not; lower learner\.lr"):
        stepped(EmaBalancer(), rows_of(False), (prompts, answered))


@pytest.mark.parametrize("kept", [7, 512])
def test_the_teachers_targets_are_its_own_top_log_probabilities_of_the_response(kept: int) -> None:
    rows, samples = rows_and_samples(5, kept)
    teacher, there = tiny_model(1).eval(), min(kept, 40)
    for row, sample in zip(rows, samples, strict=True):
        response = sample.trajectory.token_ids.tolist()
        with torch.no_grad():
            logits = teacher(torch.tensor([[*row.teacher_prompt, *response]])).logits
        top = torch.log_softmax(logits[0, len(row.teacher_prompt) - 1 : -1], -1).topk(there)
        assert sample.teacher_ids.dtype == np.int32
        assert sample.teacher_logprobs.dtype == np.float16
        assert sample.info(1.0).target_bytes == 6 * there * len(response)
        assert np.array_equal(sample.teacher_ids, top.indices.numpy())
        assert np.allclose(sample.teacher_logprobs.astype(np.float32), top.values.numpy(), atol=5e-3)


def test_a_student_that_is_the_original_has_nothing_to_rehearse() -> None:
    prompts, answered = sampled_prompts(4, teacher_seed=0)
    student = Student(tiny_model(0), TEMPERATURE)
    (batch,) = make_micro_batches(prompts, answered, total=4, tokens=1000, share_prompt=True)
    # float16 targets: 0 to their rounding.
    assert 0 <= float(student(batch).detach()[1]) < 1e-6
    assert batch.tokens == sum(len(sample.trajectory.token_ids) for sample in answered)


def test_sharing_the_prompt_reads_it_once() -> None:
    rows, samples = rows_and_samples(4)
    (shared,) = make_micro_batches(rows, samples, total=4, tokens=1000, share_prompt=True)
    (apart,) = make_micro_batches(rows, samples, total=4, tokens=1000, share_prompt=False)
    assert (len(shared.input_ids), len(apart.input_ids)) == (4, 8)
    # No position beyond those of the longest row: the factors of some rotary embeddings follow from the highest.
    assert int(shared.position_ids.max()) == apart.input_ids.shape[1] - 1
    tokens = sum(len(row.answer) + len(sample.trajectory.token_ids) for row, sample in zip(rows, samples, strict=True))
    assert shared.tokens == apart.tokens == tokens


@pytest.mark.parametrize("tokens", [1, 10, 100])
def test_micro_batches_hold_every_row_once_within_their_tokens(tokens: int) -> None:
    lengths = [3, 9, 1, 4, 4, 7]
    groups = list(micro_batches(lengths, tokens))
    assert sorted(i for group in groups for i in group) == list(range(6))
    for group in groups:
        assert len(group) == 1 or max(lengths[i] for i in group) * len(group) <= tokens


def test_a_teacher_does_not_pad_short_rows_to_much_longer_ones() -> None:
    lengths = [100, 400, 90, 380, 110, 95]
    assert list(forward_passes([([1] * (length - 5), [2] * 5) for length in lengths], 4096)) == [[1, 3], [4, 0, 5, 2]]
    assert list(micro_batches(lengths, 4096)) == [[1, 3, 4, 0, 5, 2]]


def test_the_balance_counts_the_weight_of_the_kl() -> None:
    found = [StepLosses(0.0, 2.0, kl, weight).ce_kl_ratio for kl, weight in ((0.5, 8.0), (None, None), (0.5, 0.0))]
    assert found == [0.5, None, None]


@pytest.mark.parametrize("is_replayed", [False, True])
def test_rehearsal_rows_in_the_same_tree_give_the_same_step(is_replayed):
    own, prompts = rows_of(True), replayed_prompts() if is_replayed else sampled_prompts(4)
    found = []
    for depth in (0, 99):
        engine = PlainEngine()
        options = {"tokens": 1000, "share_prompt": False, "tree_depth": depth}
        batches = make_micro_batches(*own, total=6, **options)
        batches += make_micro_batches(*prompts, total=len(prompts[0]), stream=holding(prompts, 0.5), **options)
        if depth:
            assert enable_prefix_trees(engine.student.model)
            assert join_streams(batches, tokens=10) is None
            batches = [join_streams(batches, tokens=1000).to(torch.device("cpu"))]
        losses = train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=False, reduce=list)
        found.append((numbers(losses), torch.cat([each.grad.flatten() for each in engine.student.parameters()])))

    (plain, plain_gradient), (joined, gradient) = found
    assert joined == pytest.approx(plain, rel=1e-5)
    assert (gradient - plain_gradient).norm() <= 1e-5 * plain_gradient.norm()


def test_a_lagging_balance_takes_the_weight_of_the_step_before_in_one_pass():
    def steps(balancer):
        for count in (4, 5, 6):
            engine, passes = PlainEngine(), []
            engine.student.register_forward_hook(lambda *_, passes=passes: passes.append(1))
            batches = make_micro_batches(*rows_and_samples(count), total=count, tokens=1, share_prompt=True)
            losses = train_step(engine, batches, balancer=balancer, ranks=1, keep_graph=False, reduce=list)
            yield losses.weight, len(passes) / count

    (first, _), (second, passes), _ = steps(EmaBalancer())
    assert passes == 2
    assert list(steps(EmaBalancer(lags=True))) == [(first, 2), (first, 1), (pytest.approx(second), 1)]


def test_each_stream_has_its_own_weights():
    own, general, verses = rows_of(False), sampled_prompts(4), rows_and_samples(3)
    poems = Stream(name="poems", response=Response.sampled, cross_entropy=5.0, kl=3.0)
    options = {"tokens": 1000, "share_prompt": True, "tree_depth": 100}
    batches = [
        batch
        for rows, stream in ((own, TABLE), (general, holding(general)), (verses, poems))
        for batch in make_micro_batches(*rows, total=len(rows[0]), stream=stream, **options)
    ]
    engine, model, balancer = PlainEngine(), tiny_model(0), Balancer(0.5)
    assert enable_prefix_trees(engine.student.model)
    joined = join_streams(batches, 1000)
    losses = train_step(engine, [joined], balancer=balancer, ranks=1, keep_graph=False, reduce=list)

    cross_entropy, kl = defined(model, verses)
    wanted = defined(model, own)[0] + WEIGHT * defined(model, general)[1] + 5 * cross_entropy + 3 * kl
    wanted.backward()
    assert losses.loss == pytest.approx(wanted.item(), rel=1e-5)
    torch.testing.assert_close(engine.student.model.lm_head.weight.grad, model.lm_head.weight.grad)
