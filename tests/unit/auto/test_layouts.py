"""The layouts that the preset `auto` plans for described GPU machines and clusters."""

import json
import random
from dataclasses import replace
from pathlib import Path

import pytest

from actors.runtime.room import check_room
from actors.runtime.survey import as_one_machine
from benchmarks.layouts import MACHINES, PAGE, SHAPES, has_room, plan_run, table, write_shapes
from raft_ray.auto import choose_settings
from raft_ray.auto.input_profile import profile_inputs
from raft_ray.checks import check_values
from raft_ray.config import DEFAULT_MODEL, settings
from raft_ray.config.scope import Scope
from raft_ray.config.sync_choice import fastest_sync
from raft_ray.errors import ConfigError
from raft_ray.planning.demands import estimated_plan
from raft_ray.planning.memory import check_memory, make_plan, with_planned_sync
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.resources import gpus_needed, method_configs, stage2, stages
from raft_ray.system.machine import GIB, Machine, NodeResources

USER_KEYS = [
    "run.baselines=[sft]",
    "eval.every=5",
    "refine.gap=true",
    "learner.global_batch_size=6",
    "rollout.sleep_mode=false",
    "teacher.place=own",
    "sync.backend=object_store",
    "learner.zero_stage=3",
]


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    return write_shapes(tmp_path_factory.mktemp("shapes"))


@pytest.fixture
def no_suggestions(monkeypatch):
    """Saves the search for a smaller model wherever a model has no room."""
    monkeypatch.setattr("raft_ray.planning.open_models.OPEN_MODELS", ())


def machine_of(memory, *gpus, **more):
    return Machine(memory * GIB, [size * GIB for size in gpus], **more)


def random_machine(draw):
    memory = draw.choice([16, 31, 64, 256, 1000])
    size = draw.choice([8, 12, 16, 24, 48, 80, 141])
    gpus = [size] * draw.choice([1, 1, 1, 2, 3, 4, 8]) + [12] * (draw.random() < 0.15)
    machine = machine_of(memory, *gpus, has_bfloat16=size != 16, pins_memory=draw.random() < 0.8)
    if draw.random() < 0.3:
        worker = (NodeResources(draw.choice([4, 32]), len(gpus)), machine)
        return as_one_machine([(NodeResources(0, 0), machine_of(4)), *[worker] * draw.randint(1, 3)])
    return replace(machine, held=[draw.choice([0, 0, GIB, 3 * GIB])])


def test_the_manual_has_the_table_that_the_planner_generates(folders, no_suggestions):
    assert table(folders) in PAGE.read_text(), "run python benchmarks/layouts.py"


def test_every_chosen_layout_passes_the_later_checks_with_the_sync_that_it_will_use(folders, no_suggestions):
    syncs = set()
    for seed in range(30):
        draw = random.Random(seed)
        machine = random_machine(draw)
        folder = draw.choice(list(folders.values()))
        keys = draw.sample(USER_KEYS, draw.choice([0, 0, 1, 2]))
        keys += ["learner.lora.rank=16"] * (seed % 5 == 0)
        print(seed, folder, machine, keys)
        chooser = plan_run(folder, machine, *keys, prompt=draw.choice([100, 100, 2000]))
        check_values(chooser.config)
        nodes = machine.nodes or [NodeResources(64, len(machine.gpus))]
        check_room(list(stages(chooser.config)), [{"CPU": node.cpus, "GPU": node.gpus} for node in nodes])
        for training in method_configs(chooser.config) if has_room(chooser) else ():
            fastest = fastest_sync(training, on_cluster=bool(machine.nodes))
            syncs.add(f"{fastest.backend} {fastest.adapter}")
            for sync in (fastest, training.sync.fallback):
                config = replace(training, sync=sync)
                check_memory(config, folder, folder, machine)
                *gpus, _ = make_plan(config, folder, folder, machine, passes=False).devices
                assert all(gpu.sum() <= machine.free_gpu_memory[index] for index, gpu in enumerate(gpus))
    assert syncs == {"object_store merged", "object_store hot"}


@pytest.mark.parametrize("keys", [[], ["distill.damping.rank=0", "learner.zero_stage=2"]])
def test_the_formulas_for_activations_agree_with_the_traced_passes(tmp_path, monkeypatch, keys):
    monkeypatch.setattr("raft_ray.planning.memory._LARGE", 4096)
    (tmp_path / "config.json").write_text(json.dumps(SHAPES["4B"] | {"num_hidden_layers": 3}))
    folder = str(tmp_path)
    machine = machine_of(256, 80)
    config = plan_run(folder, machine, *keys).config
    estimated = estimated_plan(config, folder, machine).devices[0].needs
    traced = make_plan(config, folder, folder, machine).devices[0].needs

    for role in (0, -1):
        assert 0.95 < estimated[role].activations / traced[role].activations < 2.5


def test_a_presets_adapter_is_merged_where_the_engines_backup_does_not_fit(folders):
    folder = folders["8B"]
    keys = [f"model.path={folder}", "learner.lora.base=4bit"]
    config = settings.load("gpu_24gb", keys)

    assert with_planned_sync(config, folder, folder, machine_of(64, 24)).sync.adapter == "hot"
    assert with_planned_sync(config, folder, folder, machine_of(31, 24)).sync.adapter == "merged"
    with pytest.raises(ConfigError, match=r"GiB of memory .*set sync\.adapter=merged"):
        check_memory(settings.load("gpu_24gb", [*keys, "sync.adapter=hot"]), folder, folder, machine_of(31, 24))


def test_pinned_tensors_are_rounded_up_to_powers_of_two(folders):
    size = model_size(settings.load("gpu_24gb"), folders["8B"])

    # A layer has tensors of 48, 32, 192 and 96 MiB, and the embeddings and the head have 1,187 each.
    assert size.pinned_bytes // 2**20 == 36 * (64 + 32 + 256 + 128) + 2 * 2048


def test_a_small_model_on_a_small_gpu_keeps_the_default_training(folders):
    chooser = plan_run(folders["0.6B"], machine_of(16, 8))

    assert has_room(chooser)
    assert (chooser.config.learner.lora.rank, chooser.config.learner.lora.base) == (0, "full")


def test_the_engine_leaves_a_desktop_its_memory(folders):
    alone, beside = (
        plan_run(folders["4B"], machine_of(64, 24, held=[held * GIB]), "teacher.place=own").config for held in (0, 3)
    )
    refused = plan_run(folders["4B"], machine_of(64, 24, held=[20 * GIB]))

    assert alone.rollout.gpu_memory_utilization - beside.rollout.gpu_memory_utilization == pytest.approx(
        1 / 8, abs=0.02
    )
    assert "other programs hold 20.0 GiB" in "".join(refused.lines)


def test_a_model_that_no_gpu_holds_is_split_in_every_role(folders):
    chooser = plan_run(folders["14B"], machine_of(256, *[24] * 8))
    config = chooser.config

    assert has_room(chooser)
    assert (config.learner.zero_stage, config.rollout.tensor_parallel, config.teacher.num_gpus) == (3, 2, 2)
    assert gpus_needed(stage2(config.plan)) == 8
    assert replace(config, sync=fastest_sync(config)).plan.sends_factors


def test_no_process_is_split_over_nodes(folders, no_suggestions):
    assert not has_room(plan_run(folders["14B"], as_one_machine([(NodeResources(8, 1), machine_of(256, 24))] * 8)))


def test_an_evaluation_needs_no_room_for_a_training(folders):
    chooser = plan_run(folders["14B"], MACHINES["2 × 24 GB (64)"], scope=Scope.EVALUATE)

    assert has_room(chooser)
    assert chooser.config.rollout.tensor_parallel == 2


@pytest.mark.parametrize(
    ("model_type", "gpu", "dtype"),
    [("qwen3", 32, "float32"), ("qwen3", 8, "float16"), ("gemma2", 8, "float32"), ("granite", 8, "float32")],
)
def test_a_gpu_before_ampere_takes_float16_only_for_want_of_room_and_never_where_it_overflows(
    tmp_path, no_suggestions, model_type, gpu, dtype
):
    shape = SHAPES["1.7B"] | {"model_type": model_type, "architectures": None}
    (tmp_path / "config.json").write_text(json.dumps(shape))

    assert plan_run(str(tmp_path), machine_of(64, gpu, has_bfloat16=False)).config.model.dtype == dtype


def test_the_default_model_of_a_t4_computes_in_float32(tmp_path):
    shape = {"model_type": "granitemoehybrid", "vocab_size": 100352, "hidden_size": 1024, "tie_word_embeddings": True}
    shape |= {"num_hidden_layers": 28, "layer_types": ["attention"] * 28, "num_local_experts": 0}
    shape |= {"intermediate_size": 2048, "shared_intermediate_size": 2048, "num_experts_per_tok": 0}
    shape |= {"num_attention_heads": 16, "num_key_value_heads": 4, "max_position_embeddings": 32768}
    (tmp_path / "config.json").write_text(json.dumps(shape))
    chooser = plan_run(str(tmp_path), MACHINES["T4 (16)"])

    assert has_room(chooser)
    assert chooser.config.model.dtype == "float32"


@pytest.mark.parametrize(
    ("size", "machine", "keys", "staleness"),
    [
        ("4B", "80 GB (256)", [], 7),
        ("4B", "8 × 80 GB (1024)", ["sync.in_flight=true"], 7),
        ("4B", "80 GB (256)", ["rollout.num_gpus=0.3", "teacher.num_gpus=0.2", "learner.num_gpus=0.5"], 7),
        ("4B", "80 GB (256)", ["sync.max_staleness=0"], 0),
        ("4B", "80 GB (256)", ["distill.balance=fixed", "distill.fixed_lambda=0"], 0),
        ("8B", "24 GB (32)", [], 0),
    ],
)
def test_engines_on_gpus_may_sample_ahead_unless_they_take_turns(folders, size, machine, keys, staleness):
    config = plan_run(folders[size], MACHINES[machine], *keys).config

    check_values(config)
    assert config.sync.max_staleness == staleness
    assert gpus_needed(stage2(config.plan)) == len(MACHINES[machine].gpus)


def write_table(kind):
    """Writes a table of the given kind, and returns the keys with which `auto` reads it."""
    steps = [
        f"Hold the rear button for {number} seconds, and wait until the light turns green." for number in range(60)
    ]
    rows = [{"question": f"What about item {number}?", "answer": answer} for number, answer in enumerate(steps)]
    for number, row in enumerate(rows):
        if kind == "facts":
            row["answer"] = f"Room {number}"
        elif kind == "labels":
            row["answer"] = ("spam", "ham")[number % 2]
        elif kind == "documents":
            row["teacher_context"] = f"Page {number // 4} of a manual."
        elif kind == "contexts":
            row["teacher_context"] = f"The record of item {number}."
    Path(f"{kind}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    teaches = "skill" if kind in ("labels", "skill") else "knowledge"
    return [f"data.train={kind}.jsonl", f"data.teaches={teaches}", *["distill.refusal=Ask Ada."] * (kind == "faq")]


@pytest.mark.parametrize("kind", ["facts", "prose", "faq", "documents", "contexts", "labels", "skill"])
def test_every_kind_of_table_gets_every_layout_of_the_manual(folders, no_suggestions, workspace, monkeypatch, kind):
    keys = write_table(kind)
    measured = profile_inputs(settings.load("auto", ["model.path=random:tiny", *keys]), Scope.ALL)
    rows = [line.strip("| ").split(" | ") for line in PAGE.read_text().splitlines() if line.startswith("| ")]
    cells = {row[0]: dict(zip(folders, row[1:], strict=True)) for row in rows if row[0] in MACHINES}
    draw = random.Random(kind)
    for name, machine in MACHINES.items():
        sizes = [size for size, cell in cells[name].items() if cell != "no room" and "MoE" not in size]
        for folder in {folders[sizes[-1]], folders[draw.choice(sizes)]}:
            print(name, folder)
            config = settings.load("auto", [f"model.path={folder}", *keys])
            size = model_size(config, folder)
            profile = replace(
                measured, folder=folder, parameters=size.parameters, context=size.context, mlp_width=size.mlp_width
            )
            monkeypatch.setattr("raft_ray.auto.input_profile.profile_inputs", lambda *_, known=profile: known)
            lines = choose_settings(config, Scope.ALL, machine)

            assert (config.distill.pool.rows > 0) == (kind in ("faq", "documents"))
            assert not any(line.startswith("No layout") for line in lines)
            assert gpus_needed(stage2(config.plan)) > len(machine.gpus) / 2
            check_values(config)
            check_memory(config, folder, folder, machine)


def test_without_room_the_run_names_the_shortage_and_a_model_that_fits(folders):
    machine = machine_of(64, 24)
    chooser = plan_run(folders["14B"], machine)
    told = "\n".join(chooser.lines)

    assert "GiB of a GPU, and 23.3 are usable; a model of the size of model.path=Qwen/Qwen3-8B would fit" in told
    assert "All roles fit" not in told
    with pytest.raises(ConfigError, match=r"weights take 27\.5 GiB of GPU 0, which has 24\.0; take a smaller model"):
        check_memory(chooser.config, folders["14B"], folders["14B"], machine)


def test_the_engine_fits_beside_the_roles_that_the_user_has_placed(folders):
    machine = machine_of(64, 24)
    config = plan_run(
        folders["1.7B"], machine, "rollout.num_gpus=0.4", "teacher.num_gpus=0.2", "learner.num_gpus=0.4"
    ).config

    assert config.rollout.gpu_memory_utilization < 0.6
    check_memory(config, folders["1.7B"], folders["1.7B"], machine)


def test_only_a_default_model_on_a_gpu_comes_with_a_suggestion(folders, workspace):
    Path(DEFAULT_MODEL).mkdir(parents=True)
    Path(DEFAULT_MODEL, "config.json").write_text(json.dumps(SHAPES["0.6B"]))

    def suggested(model, machine):
        chooser = plan_run(model, machine)
        assert chooser.config.model.path == model
        return [line.partition("model.path=")[2] for line in chooser.lines if "model.path=" in line]

    assert suggested(DEFAULT_MODEL, machine_of(31, 24)) == ["Qwen/Qwen3-8B"]
    assert suggested(DEFAULT_MODEL, machine_of(31)) == []
    assert suggested(DEFAULT_MODEL, machine_of(31, 5)) == []  # Only a model of its own size fits.
    assert suggested(folders["0.6B"], machine_of(31, 24)) == []
