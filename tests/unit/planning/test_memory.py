"""What a run's roles take is counted from config.json alone; what cannot fit is refused before anything starts."""

import gc
import json
from pathlib import Path
from typing import Any

import pytest
import torch
from step_fixture import rows_and_samples, tiny_model

from raft_ray import models
from raft_ray.auto.row_limits import MIN_CONTEXT
from raft_ray.config import Config, Graphs, LearnerConfig, Offload, Optimizer, settings
from raft_ray.config.choices import Chooser
from raft_ray.config.scope import Scope
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.errors import ConfigError
from raft_ray.models.adapters import add_adapter
from raft_ray.planning import memory
from raft_ray.planning.graph_room import plan_graph_room
from raft_ray.planning.learner_memory import LearnerBytes, learner_bytes
from raft_ray.planning.live_memory import LiveTensors, scoring_bytes, training_bytes
from raft_ray.planning.memory import Need, check_memory, make_plan
from raft_ray.planning.parameter_counts import KnownCounts
from raft_ray.planning.placement import choose_gpus
from raft_ray.system.machine import GIB, Machine

QWEN_3B: dict[str, Any] = {
    "architectures": ["Qwen2ForCausalLM"],
    "model_type": "qwen2",
    "hidden_size": 2048,
    "intermediate_size": 11008,
    "num_hidden_layers": 36,
    "num_attention_heads": 16,
    "num_key_value_heads": 2,
    "max_position_embeddings": 32768,
    "tie_word_embeddings": True,
    "vocab_size": 151936,
}
LLAMA_8B: dict[str, Any] = {
    "architectures": ["LlamaForCausalLM"],
    "model_type": "llama",
    "hidden_size": 4096,
    "intermediate_size": 14336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "max_position_embeddings": 131072,
    "tie_word_embeddings": False,
    "vocab_size": 128256,
}
SHARE = "rollout.gpu_memory_utilization"


@pytest.fixture
def small_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests of who holds what: large passes take seconds each."""
    monkeypatch.setattr(memory, "_LARGE", 0)


def config(*overrides: str) -> Config:
    return settings.load("smoke", ["model.dtype=bfloat16", "learner.zero_stage=1", *overrides])


def shape(folder: Path, values: dict[str, Any]) -> str:
    """A folder that holds a config.json and nothing else."""
    folder.mkdir(exist_ok=True)
    (folder / "config.json").write_text(json.dumps(values))
    return str(folder)


@pytest.fixture
def big(tmp_path: Path) -> str:
    return shape(tmp_path / "3b", QWEN_3B)


@pytest.fixture
def few(tmp_path: Path) -> str:
    """One of its layers, whose passes take less time."""
    return shape(tmp_path / "few", QWEN_3B | {"num_hidden_layers": 1})


def test_parameters_gradients_and_adams_states_are_those_of_a_real_model(tiny_model: Path) -> None:
    run = config("model.dtype=float32", "learner.zero_stage=0")
    model = models.load_model(str(tiny_model), run.model)
    optimizer = torch.optim.AdamW(model.parameters(), fused=True)
    model(input_ids=torch.ones(1, 4, dtype=torch.long)).logits.sum().backward()
    optimizer.step()
    real = list(model.parameters())
    states = [v.nbytes for state in optimizer.state.values() for k, v in state.items() if k != "step"]

    (place,) = make_plan(run, str(tiny_model), str(tiny_model), Machine(GIB), passes=False).devices
    learner = place.needs[0]

    assert learner.role == "learner rank"
    gradients = sum(p.grad.nbytes for p in real if p.grad is not None)
    assert (learner.weights, learner.gradients) == (sum(p.nbytes for p in real), gradients)
    assert learner.optimizer == sum(states)


def test_an_adapter_is_counted_as_peft_makes_it(tiny_model: Path) -> None:
    run = config("learner.lora.rank=4", "learner.lora.dora=true")
    model = models.load_model(str(tiny_model), run.model)
    add_adapter(model, run.learner.lora, 0)
    plan = make_plan(run, str(tiny_model), str(tiny_model), Machine(GIB), passes=False)

    assert plan.parameters == sum(p.numel() for p in model.parameters())
    assert plan.trained == sum(p.numel() for p in model.parameters() if p.requires_grad)


@pytest.mark.parametrize(
    ("options", "held"),
    [
        # Bytes per parameter, as counted of DeepSpeed 0.19's own tensors.
        ({"half": False, "zero_stage": 0, "num_workers": 2}, LearnerBytes(4, 4, 8, 4, left=4)),
        ({"zero_stage": 1}, LearnerBytes(2, 6, 12, 2, left=2)),
        ({"zero_stage": 1, "num_workers": 2}, LearnerBytes(2, 6, 6, 2, left=2)),
        ({"zero_stage": 2, "num_workers": 2}, LearnerBytes(2, 2, 6, 2, beside=2)),
        ({"zero_stage": 3, "num_workers": 2}, LearnerBytes(1, 4, 6, 2, beside=2)),
        ({"half": False, "zero_stage": 1}, LearnerBytes(4, 4, 12, 4, beside=4)),
        ({"zero_stage": 2, "optimizer": Optimizer.adamw_8bit}, LearnerBytes(2, 4, 6, 2, beside=2)),
        ({"zero_stage": 2, "optimizer": Optimizer.paged}, LearnerBytes(2, 4, 4, 2, beside=2, host_optimizer=8)),
        ({"zero_stage": 2, "offload": [Offload.optimizer]}, LearnerBytes(2, 4, 0, 2, beside=2, host_optimizer=18)),
        ({"zero_stage": 3, "offload": [Offload.optimizer]}, LearnerBytes(2, 2, 0, 0, host_optimizer=20)),
        (
            {"zero_stage": 3, "offload": [Offload.optimizer, Offload.parameters]},
            LearnerBytes(0, 2, 0, 0, beside=2, host_weights=2, host_optimizer=20),
        ),
    ],
)
def test_a_rank_holds_what_its_stage_optimizer_and_offloads_leave_it(
    options: dict[str, Any], held: LearnerBytes
) -> None:
    count = 1_000_000
    scaled = LearnerBytes(**{name: size * count for name, size in vars(held).items()})
    learner = LearnerConfig(**{name: value for name, value in options.items() if name != "half"})
    assert learner_bytes(learner, count, count, largest=count // 10, half=options.get("half", True)) == scaled
    # Frozen weights have neither gradients nor states.
    frozen = learner_bytes(LearnerConfig(), 1_000_000, 1000, largest=100, half=True)
    assert (frozen.weights, frozen.gradients, frozen.optimizer) == (2_000_000, 6000, 12_000)
    pinned = LearnerConfig(zero_stage=2, offload=[Offload.optimizer], num_gpus=1)  # in powers of two
    assert learner_bytes(pinned, 3000, 3000, largest=1, half=True).host_optimizer == 8 * 3000 + 2 * 2**14 + 2**13


@pytest.mark.parametrize("checkpointing", [False, True])
def test_the_passes_on_shapes_take_what_real_ones_do(checkpointing: bool) -> None:
    model = tiny_model(0)
    rows, samples = rows_and_samples(12)
    batch, *others = make_micro_batches(rows, samples, total=12, tokens=10**6, share_prompt=True)
    assert not others
    if checkpointing:
        model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    student = Student(model.train(), 1.5)
    gc.collect()
    with LiveTensors(model) as live:
        student(batch).sum().backward()

    with torch.device("meta"):
        shapes = tiny_model(0)
    if checkpointing:
        shapes.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    count, length = batch.input_ids.shape
    planned = training_bytes(shapes, count * length, length=length, top_k=12, shared=True)

    assert planned == pytest.approx(live.peak, rel=0.15)


@pytest.mark.parametrize("key", ["learner.lora.rank=4", "learner.gradient_checkpointing=true"])
def test_a_plan_is_the_same_where_every_operation_is_computed_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key: str
) -> None:
    monkeypatch.setattr(memory, "_LARGE", 1024)
    folder = shape(tmp_path / "model", QWEN_3B | {"num_hidden_layers": 3})
    arguments = config(key, "model.context=512"), folder, folder, Machine(128 * GIB)
    plan = make_plan(*arguments)
    assert plan.most
    monkeypatch.setattr(LiveTensors, "_result", lambda _, func, args, kwargs: func(*args, **kwargs))
    assert make_plan(*arguments) == plan


def test_attention_by_the_models_own_code_keeps_every_score(tmp_path: Path) -> None:
    def passes(cap: float | None) -> int:
        values: dict[str, Any] = {
            "model_type": "gemma2",
            "hidden_size": 64,
            "intermediate_size": 64,
            "num_hidden_layers": 2,
            "num_attention_heads": 4,
            "num_key_value_heads": 2,
            "head_dim": 16,
            "vocab_size": 512,
            "attn_logit_softcapping": cap,
        }
        folder = shape(tmp_path / str(cap), values)
        plan = make_plan(config("distill.method=sft", "model.context=512"), folder, folder, Machine(GIB))
        return plan.devices[0].needs[0].passes or 0

    assert passes(50.0) > 2 * passes(None) > 0


@pytest.mark.parametrize(
    ("keys", "rows"),
    [
        ((), 4),
        (("distill.rehearsal.rows=2",), 4),
        (("distill.rehearsal.rows=2", "learner.num_workers=2"), 3),
        # λ is known before the losses, and each micro-batch gone before the next.
        (("distill.balance=fixed",), 2),
        (("distill.method=sft",), 2),
    ],
)
def test_graphs_of_a_whole_step_are_counted_where_they_are_kept(keys: tuple[str, ...], rows: int) -> None:
    run = config("learner.graphs=keep_graph", "learner.max_tokens_per_microbatch=200", *keys)
    assert memory.microbatch_tokens(run.plan, 100) == 100 * rows


def test_a_teacher_never_has_the_logits_of_all_its_tokens(big: str) -> None:
    model = memory.student(config().plan, big)
    assert scoring_bytes(model, 4096, length=512, top_k=512) < 4096 * QWEN_3B["vocab_size"] * 2


def test_roles_lie_where_their_shares_of_gpus_are(big: str) -> None:
    run = config("rollout.num_gpus=0.3", "rollout.gpu_memory_utilization=0.25", "teacher.num_gpus=0.2")
    run.learner.num_gpus, run.learner.num_workers, run.learner.global_batch_size = 0.5, 2, 4
    plan = make_plan(run, big, big, Machine(64 * GIB, [80 * GIB]), passes=False)

    roles = {place.name: [need.role for need in place.needs] for place in plan.devices}
    assert roles["GPU 0"] == ["learner rank", "learner rank"]
    assert roles["GPU 1"] == ["rollout engine", "teacher"]
    assert [place.capacity for place in plan.devices] == [80 * GIB, None, 64 * GIB]
    engine = plan.devices[1].needs[0]
    assert engine.weights + engine.kv_cache == 20 * GIB
    assert "object store" in roles["memory"]


def test_only_the_roles_of_a_method_are_counted(tiny_model: Path) -> None:
    def roles(*overrides: str) -> list[str]:
        plan = make_plan(config(*overrides), str(tiny_model), str(tiny_model), Machine(GIB), passes=False)
        return [need.role for need in plan.devices[-1].needs]

    assert roles() == ["learner rank", "rollout engine", "teacher", "object store"]
    assert roles("distill.method=sft") == ["learner rank"]
    assert roles("distill.method=opd", "distill.off_policy=true") == ["learner rank", "teacher"]


@pytest.mark.usefixtures("small_passes")
def test_learners_that_score_hold_no_teacher_and_have_memory_for_its_passes(tiny_model: Path) -> None:
    keys = ["learner.lora.rank=4", "teacher.tokens=65536"]
    folder, machine = str(tiny_model), Machine(GIB)
    own, placed = (make_plan(config(*keys, *more), folder, folder, machine) for more in ([], ["teacher.place=learner"]))
    needs, ours = ({need.role: need for need in plan.devices[0].needs} for plan in (own, placed))
    assert needs.keys() - ours.keys() == {"teacher"}
    scoring = needs["teacher"].activations
    assert (needs["learner rank"].activations or 0) < scoring
    assert ours["learner rank"].activations == scoring
    assert "teacher.tokens" in placed.most


def test_learners_have_room_for_the_weights_that_they_push_and_for_the_heads_that_tell_the_drift(big: str) -> None:
    def learner(*keys: str) -> tuple[Need, Need]:
        run = config("learner.num_gpus=1", "rollout.num_gpus=1", "teacher.num_gpus=1", "learner.lora.rank=4", *keys)
        on_gpu, *_, on_host = make_plan(run, big, big, Machine(GIB), passes=False).devices
        return on_gpu.needs[0], on_host.needs[0]

    (plain, host), (pushes, _), (measures, beside) = learner(), learner("sync.backend=nccl"), learner("eval.every=1")
    head = 4 * QWEN_3B["vocab_size"] * QWEN_3B["hidden_size"]
    assert plain.buffers < GIB // 4
    assert (pushes.buffers, measures.buffers, beside.weights - host.weights) == (2 * GIB, 2 * head, head)
    assert learner("sync.backend=nccl", "model.dtype=float32")[0].buffers == 2 * head > 2 * GIB


def test_a_run_that_cannot_fit_is_refused_by_role_and_key(big: str, tiny_model: Path) -> None:
    check_memory(config(), str(tiny_model), str(tiny_model), Machine(24 * GIB))
    with pytest.raises(
        ConfigError,
        match=r"learner rank does not fit: the roles need at least \d\d\.\d GiB of memory \(1 learner rank \d\d\.\d, "
        r".*there are 24\.0; set learner.lora.rank=16",
    ):
        check_memory(config(f"model.path={big}"), big, big, Machine(24 * GIB))
    gpu = [f"learner.num_gpus={0.5}", "rollout.num_gpus=0.25", "teacher.num_gpus=0.25", "learner.lora.rank=8"]
    with pytest.raises(
        ConfigError, match=r"rollout engine does not fit.* of GPU 0 .*lower rollout.gpu_memory_utilization"
    ):
        check_memory(config(*gpu, "rollout.gpu_memory_utilization=0.9"), big, big, Machine(64 * GIB, [24 * GIB]))
    # Without room for its weights, an engine's cache is not what to lower.
    wide = ["model.dtype=float32", "learner.lora.rank=8"]
    with pytest.raises(ConfigError, match=r"engine does not fit.* 16\.0; set model\.dtype=bfloat16 \(float16 on"):
        check_memory(config(*wide), big, big, Machine(16 * GIB))
    sharded = ["distill.method=sft", "learner.lora.rank=8", "learner.zero_stage=3", "learner.num_workers=4"]
    sharded += ["learner.num_gpus=1", "teacher.num_gpus=1", "model.dtype=float32", "refine.gap=false"]
    small = Machine(256 * GIB, [8 * GIB] * 4)
    check_memory(config(*sharded, "eval.enabled=false"), big, big, small)
    with pytest.raises(ConfigError, match=r"hold its 11\.\d GiB on one GPU, which has 8\.0; set teacher"):
        check_memory(config(*sharded, "eval.enabled=true"), big, big, small)


@pytest.mark.parametrize(
    ("preset", "values", "gigabytes", "overrides"),
    [
        ("gpu_24gb", QWEN_3B, 24, []),
        ("gpu_80gb", QWEN_3B, 80, []),
        # As the presets' comments have it.
        ("gpu_24gb", LLAMA_8B, 24, ["learner.lora.base=4bit", "learner.graphs=two_pass", f"{SHARE}=0.9"]),
        ("gpu_80gb", LLAMA_8B, 80, ["learner.lora.rank=16", "learner.lr=5e-5", f"{SHARE}=0.3"]),
    ],
)
def test_the_presets_of_a_gpu_fit_it(
    tmp_path: Path, preset: str, values: dict[str, Any], gigabytes: int, overrides: list[str]
) -> None:
    folder = shape(tmp_path / "model", values)
    run = settings.load(preset, ["data.train=rows.jsonl", f"model.path={folder}", *overrides])
    # What nvidia-smi says of an RTX 4090 and an H100.
    size = {24: 24564, 80: 81559}[gigabytes] * 2**20
    machine = Machine(128 * GIB, [size])
    choose_gpus(Chooser(run), folder, machine, Scope.ALL)
    plan = make_plan(run, folder, folder, machine)

    gpu, _ = plan.devices
    roles = ["learner rank", "rollout engine", *([] if run.plan.learners_score else ["teacher"])]
    assert [need.role for need in gpu.needs] == roles
    assert gpu.sum() < 0.96 * size
    if run.learner.graphs is Graphs.two_pass:
        assert plan.most["learner.max_tokens_per_microbatch"] >= run.learner.planned_tokens
    # Keys and values of several whole rows.
    context, kept = MIN_CONTEXT, 2 * 2 * values["num_key_value_heads"] * values["num_hidden_layers"] * 128
    assert gpu.needs[1].kv_cache > 8 * context * kept
    if overrides:
        comment = (Path(__file__).parents[3] / "configs" / f"{preset}.yaml").read_text()
        assert all(override in comment for override in overrides)


def test_the_small_gpu_holds_neither_a_whole_3b_model_nor_one_in_a_fifth_of_it(big: str) -> None:
    for key, message in (
        ("learner.lora.rank=0", "learner rank does not fit.*of GPU 0 .*set learner.lora.rank=16"),
        (f"{SHARE}=0.2", rf"{SHARE}=0.2: .*weights take 5\.7 GiB of GPU 0.*24\.0.*raise it"),
    ):
        run = settings.load("gpu_24gb", ["data.train=rows.jsonl", f"model.path={big}", key])
        with pytest.raises(ConfigError, match=message):
            check_memory(run, big, big, Machine(128 * GIB, [24 * GIB]))


def test_learners_that_have_saved_what_they_can_are_not_told_to_be_fewer(big: str) -> None:
    keys = ["learner.lora.rank=8", "model.dtype=bfloat16", "distill.method=sft", "refine.enabled=false"]
    with pytest.raises(ConfigError, match=r"learner rank does not fit.*; set a smaller model\.path"):
        check_memory(config(f"model.path={big}", *keys), big, big, Machine(4 * GIB))


@pytest.mark.usefixtures("small_passes")
def test_who_sleeps_leaves_the_gpu_and_keeps_what_it_needs_in_the_machines_memory(few: str) -> None:
    def plan(*keys: str) -> memory.Plan:
        merged = ["sync.adapter=merged", "sync.backend=object_store"]
        run = settings.load("gpu_24gb", ["data.train=rows.jsonl", f"model.path={few}", *merged, *keys])
        return make_plan(run, few, few, Machine(128 * GIB, [24 * GIB], pins_memory=False))

    turns, together = plan(), plan("rollout.sleep_mode=false")
    gpu, host = turns.devices
    learner, engine = gpu.needs
    assert gpu.sum() == max(learner.total + engine.process, engine.total + learner.process)
    assert together.devices[0].sum() == learner.total + engine.total > gpu.sum()
    # Adapters are merged, so that the engine's weights come anew.
    kept = learner.weights + learner.gradients + learner.optimizer
    assert kept < host.sum() - together.devices[1].sum() < 2 * kept  # Pinned blocks are rounded up.
    # With a hot adapter the engine keeps its weights, and the object store has them in place of the factors.
    hot = plan("sync.adapter=auto").devices[1]
    assert hot.sum() - host.sum() == engine.weights + hot.needs[-1].weights - host.needs[-1].weights
    assert hot.needs[-1].weights > 100 * host.needs[-1].weights
    # What fits beside an engine that sleeps does not depend on its share.
    keys = ["learner.graphs=two_pass", "rollout.gpu_memory_utilization=0.5"]
    assert plan(*keys).most == plan(keys[0]).most


@pytest.mark.parametrize(("base", "bits"), [("4bit", 4.127), ("8bit", 8)])
def test_a_base_in_fewer_bits_is_counted_so_where_the_learners_hold_it(big: str, base: str, bits: float) -> None:
    def weights(*keys: str) -> list[int]:
        run = config(f"model.path={big}", "learner.lora.rank=4", "learner.num_workers=2", "sync.adapter=hot", *keys)
        return [need.weights for need in make_plan(run, big, big, Machine(GIB), passes=False).devices[0].needs]

    (learner, *others), (whole, *same) = weights(f"learner.lora.base={base}"), weights()
    # Embeddings, which are the head as well, stay as they are.
    embeddings = 2 * QWEN_3B["vocab_size"] * QWEN_3B["hidden_size"]
    assert learner - embeddings == pytest.approx((whole - embeddings) * bits / 16, rel=0.01)
    assert others == same


@pytest.mark.usefixtures("small_passes")
def test_what_learners_offload_moves_from_the_gpu_to_the_machine(tmp_path: Path) -> None:
    # With four layers and the whole vocabulary, offloading activations does not lower the peak.
    folder = shape(tmp_path / "3b", QWEN_3B | {"num_hidden_layers": 4, "vocab_size": 32_000})
    gpu = ["learner.num_gpus=1", "learner.zero_stage=3", "learner.gradient_checkpointing=true", "distill.method=sft"]
    long = ["data.max_prompt=2048", "data.max_answer=2048", "model.context=4096", "learner.global_batch_size=1"]

    def needs(*offload: str) -> list[Need]:
        run = config(*gpu, *long, f"learner.offload=[{','.join(offload)}]")
        places = make_plan(run, folder, folder, Machine(256 * GIB, [80 * GIB])).devices
        return [place.needs[0] for place in places]

    gpu_alone, host_alone = needs()
    on_gpu, on_host = needs("optimizer", "parameters", "activations")
    assert (gpu_alone.optimizer, on_gpu.optimizer) == (on_host.optimizer * 12 // 20, 0)
    assert (on_gpu.weights, on_host.weights) == (0, gpu_alone.weights)
    # Inputs of the layers, and of the last norm with what it computes in float32.
    inputs = on_host.activations or 0
    assert inputs == pytest.approx((4 + 5) * 4096 * 2048 * 2, rel=0.01)
    assert host_alone.total == host_alone.process
    only_inputs, _ = needs("activations")
    assert (gpu_alone.activations or 0) - (only_inputs.activations or 0) > inputs / 2


def test_the_most_tokens_that_fit_do_fit_and_more_do_not(few: str) -> None:
    run = config("learner.lora.rank=4", "data.max_prompt=64", "data.max_answer=64", "learner.graphs=two_pass")
    run.learner.global_batch_size = 10**6
    machine = Machine(40 * GIB)
    key = "learner.max_tokens_per_microbatch"
    run.learner.max_tokens_per_microbatch = make_plan(run, few, few, machine).most[key]

    assert make_plan(run, few, few, machine).devices[0].sum() == pytest.approx(40 * GIB, rel=0.01)


@pytest.mark.parametrize("length", [128, 1024])
def test_a_large_pass_is_planned_as_it_is_measured(few: str, length: int) -> None:
    run = config("learner.lora.rank=4", f"model.context={length}", "data.max_prompt=1024", "teacher.tokens=65536")
    needs = {need.role: need for need in make_plan(run, few, few, Machine(GIB)).devices[0].needs}
    measured = scoring_bytes(memory.student(config().plan, few), 65536, length=length, top_k=run.distill.top_k)
    assert needs["teacher"].activations == pytest.approx(measured, rel=0.01)


@pytest.mark.parametrize(
    "generates",
    [
        *("eval.enabled=true", "refine.enabled=true refine.rewriter=other", "distill.rehearsal.rows=2"),
        "refine.enabled=true refine.rewriter=other refine.fuser=other refine.judges=[self]",
    ],
)
def test_an_engine_that_no_training_needs_is_refused_before_the_training(big: str, generates: str) -> None:
    keys = ["distill.method=sft", "learner.lora.rank=8", "learner.num_gpus=1", "rollout.num_gpus=1", f"{SHARE}=0.05"]
    keys += ["eval.enabled=false", "refine.enabled=false", "distill.rehearsal.kind=replay"]
    check_memory(config(*keys), big, big, Machine(64 * GIB, [80 * GIB]))
    with pytest.raises(ConfigError, match=rf"^{SHARE}=0\.05: .* no KV cache is left"):
        check_memory(config(*keys, *generates.split()), big, big, Machine(64 * GIB, [80 * GIB]))


def test_graphs_are_kept_as_far_as_the_machine_has_room(tiny_model):
    run, folder = settings.load("smoke", ["learner.graphs=auto"]), str(tiny_model)
    small, large = (plan_graph_room(run.plan, folder, folder, Machine(size * GIB)) for size in (3, 300))

    assert small.holds([4096] * 2)
    assert not small.holds([4096] * 200)
    assert large.holds([4096] * 200)


def test_sizes_reuse_the_counts_of_the_memory_check(few: str, monkeypatch: pytest.MonkeyPatch) -> None:
    trainings = [config(f"learner.lora.rank={rank}") for rank in (0, 4, 8)]
    sizes = (memory.object_store_bytes, memory.checkpoint_bytes)
    expected = [size(training, few) for training in trainings for size in sizes]
    counts = KnownCounts()
    for training in trainings:
        check_memory(training, few, few, Machine(memory=1000 * GIB), counts)

    monkeypatch.delattr(models, "empty_model")
    assert [size(training, few, counts) for training in trainings for size in sizes] == expected


@pytest.mark.parametrize(("dtype", "copies"), [("bfloat16", 1.4), ("float32", 2.1)])
def test_a_damped_training_on_a_cpu_holds_the_frozen_weights_once(tmp_path: Path, dtype: str, copies: float) -> None:
    folder = shape(tmp_path / "model", QWEN_3B | {"dtype": "bfloat16"})
    run = config(f"model.path={folder}", f"model.dtype={dtype}", "distill.damping.rank=512")
    plan = make_plan(run, folder, folder, Machine(24 * GIB), passes=False)
    weights = {need.role: need.weights for need in plan.devices[0].needs}

    assert weights["model files"] > 0.85 * 2 * plan.original
    assert 1 < sum(weights.values()) / (2 * plan.original) < copies


def test_a_command_that_only_generates_is_refused_if_its_engine_cannot_fit(big: str) -> None:
    run = config(f"model.path={big}", "model.dtype=float32")
    memory.check_engine_memory(run, big, Machine(16 * GIB))
    with pytest.raises(
        ConfigError, match=r"generating with it needs 12\.\d GiB of memory, and there are 8\.0; set model"
    ):
        memory.check_engine_memory(run, big, Machine(8 * GIB))
