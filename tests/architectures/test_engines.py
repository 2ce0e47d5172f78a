"""Every architecture: a vLLM engine finds likely what the learner does, with each way of getting weights."""

import gc
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import torch
from changed_adapter import pack_adapter, pack_base
from huggingface_hub import save_torch_state_dict

from actors.engine.support import check_packages
from actors.engine.vllm_engine import Engine
from actors.engine.weight_sync import WeightReceiver, WeightVersion, pack
from actors.engine.weights import full_tensors
from actors.runtime.forks.preload import quicken_engines
from raft_ray import models
from raft_ray.config import Dtype, LoraConfig, ModelConfig, RolloutConfig, SyncBackend, SyncConfig
from raft_ray.errors import ModelError, RaftError
from raft_ray.models.adapters import add_adapter

from .models import BEYOND, CONFIGS, change, write_model

FLOAT32 = ModelConfig(dtype=Dtype.float32)
CONTEXT = 256
ROUNDING = 2e-3
"""Nats."""
PROMPT, RESPONSE = list(range(40, 80)), list(range(300, 340))
LORA = LoraConfig(rank=4, alpha=8)
EXPERTS = ("qwen3moe", "glm4moe", "ernie", "minimax", "gptoss", "mixtral")
ENGINES = [name for name in sorted(CONFIGS) if name not in ("phi", "bloom", "plain", *BEYOND)]


@pytest.fixture(scope="module")
def quick_engines() -> None:
    quicken_engines()


@pytest.fixture
def make_engine(ray_cluster: None, quick_engines: None) -> Iterator[Callable[..., Engine]]:
    """Engines of the tests' own process, one at a time."""
    from vllm.distributed import cleanup_dist_env_and_memory

    made: list[Engine] = []

    def end() -> None:
        made.clear()
        gc.collect()
        cleanup_dist_env_and_memory()

    def make(folder: Path, kv_cache_gib: float = 0.125, vllm: Any = (), **more: Any) -> Engine:
        end()
        resources = RolloutConfig(kv_cache_gib=kv_cache_gib, vllm=dict(vllm))
        made.append(Engine(str(folder), FLOAT32, resources, context=CONTEXT, **more))
        return made[0]

    yield make
    end()
    restore_classes()


def restore_classes() -> None:
    """Of transformers, which vLLM changes where it has none of its own: later tests could make no such model."""
    from vllm.compilation.wrapper import TorchCompileWithNoGuardsWrapper

    for changed in TorchCompileWithNoGuardsWrapper.__subclasses__():
        if changed.__module__.startswith("transformers."):
            changed.__init__ = inspect.getclosurevars(changed.__init__).nonlocals["old_init"]
            changed.__bases__ = changed.__bases__[:-1]
            del changed.__call__


@dataclass
class Case:
    """A model and what it computes with several weights, all made before vLLM may change transformers' classes."""

    folder: Path
    own: torch.Tensor
    """Log-probabilities of `RESPONSE` under the folder's weights."""
    versions: list[tuple[WeightVersion, torch.Tensor]]
    """Weights as they are sent, and the log-probabilities under them."""
    exported: Path
    """A folder of the last version."""
    adapters: list[tuple[WeightVersion, torch.Tensor]]
    """The same with an adapter on the last version, apart from it."""


@pytest.fixture(scope="module", params=ENGINES)
def case(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, ray_cluster: None) -> Case:
    folder, exported = (tmp_path_factory.mktemp(f"{kind}-{request.param}") for kind in ("model", "exported"))
    write_model(str(request.param), folder)
    model = models.load_model(str(folder), FLOAT32).eval()
    own = logprobs(model)
    versions = []
    for version in (0, 1, 2):
        change(model, 0.05 * version)
        versions.append((pack(version, full_tensors(model, 0)), logprobs(model)))
    state = dict(full_tensors(model, 0))
    save_torch_state_dict(models.checkpoint_tensors(str(folder), FLOAT32, state), exported)
    for file in folder.iterdir():
        if file.suffix != ".safetensors":
            (exported / file.name).write_bytes(file.read_bytes())
    add_adapter(model, LORA, seed=0)
    base, adapters = pack_base(model), []
    for version in (3, 4):
        with torch.no_grad():
            for parameter in (parameter for parameter in model.parameters() if parameter.requires_grad):
                parameter.copy_(0.2 * torch.randn_like(parameter))
        adapters.append((pack_adapter(version, model, base), logprobs(model)))
    return Case(folder, own, versions, exported, adapters)


def logprobs(model: Any) -> torch.Tensor:
    with torch.no_grad():
        logits = model(input_ids=torch.tensor([[*PROMPT, *RESPONSE]]), use_cache=False).logits[0].float()
    return logits[len(PROMPT) - 1 : -1].log_softmax(-1).gather(1, torch.tensor(RESPONSE)[:, None])[:, 0]


def error(engine: Engine, own: torch.Tensor) -> float:
    """The largest difference of the log-probabilities of `RESPONSE` between an engine and a model."""
    return float((torch.tensor(engine.logprobs(PROMPT, RESPONSE)) - own).abs().max())


def test_an_engine_that_swaps_adapters_computes_what_the_learner_does_or_refuses_experts(
    case: Case, make_engine: Callable[..., Engine]
) -> None:
    assert (case.adapters[0][1] - case.adapters[1][1]).abs().max() > 0.3
    packs_experts = any(name in case.folder.name for name in EXPERTS)
    with pytest.raises(ModelError, match="has experts") if packs_experts else nullcontext():
        engine = make_engine(case.folder, weight_sync=SyncBackend.object_store, adapter=LORA)
        receiver = WeightReceiver("engine", engine, SyncConfig())
        for weights, own in case.adapters:
            receiver.load_weights(weights)
            assert error(engine, own) < ROUNDING, f"version {weights.version}"


def test_after_each_sync_an_engine_computes_what_the_learner_does(
    case: Case, make_engine: Callable[..., Engine]
) -> None:
    engine = make_engine(case.folder, weight_sync=SyncBackend.object_store)
    receiver = WeightReceiver("engine", engine, SyncConfig())
    # It starts with weights of its own, so that nothing passes for what an update should have brought.
    assert error(engine, case.own) > 0.3
    for weights, own in case.versions:
        with refused(case):
            receiver.load_weights(weights)
            assert error(engine, own) < ROUNDING, f"version {weights.version}"


def test_a_model_and_its_export_are_the_same_to_an_engine_that_reloads(
    case: Case, make_engine: Callable[..., Engine]
) -> None:
    engine = make_engine(case.folder)
    assert error(engine, case.own) < ROUNDING
    with refused(case):
        engine.load_weights(str(case.exported))
        assert error(engine, case.versions[-1][1]) < ROUNDING
        engine.load_weights(str(case.folder))
        assert error(engine, case.own) < ROUNDING


def test_an_architecture_whose_adapters_vllm_does_not_serve_is_refused_when_its_engine_starts(
    make_engine: Callable[..., Engine], tmp_path: Path
) -> None:
    folder = write_model("bloom", tmp_path)
    with pytest.raises(RaftError, match=r"^sync\.adapter=hot: .* does not support LoRA.*; set sync\.adapter=merged$"):
        make_engine(folder, weight_sync=SyncBackend.object_store, adapter=LORA)


def test_options_reach_vllm_and_a_wrong_one_is_named(make_engine):
    folder = Path(models.resolve(models.TINY))
    engine = make_engine(folder, vllm={"max_num_seqs": 3})
    assert engine.llm.llm_engine.vllm_config.scheduler_config.max_num_seqs == 3
    assert len(engine.generate([PROMPT] * 5, max_new_tokens=2, temperature=0)) == 5

    with pytest.raises(RaftError, match=r"^rollout\.vllm\.max_num_seq: .*max_num_seqs"):
        make_engine(folder, vllm={"max_num_seq": 3})
    with pytest.raises(RaftError, match=r"^rollout\.vllm=.*max_num_seqs"):
        make_engine(folder, vllm={"max_num_seqs": "many"})


def test_a_router_of_two_names_has_its_weights_by_one(make_engine: Callable[..., Engine], tmp_path: Path) -> None:
    model = models.load_model(str(write_model("mellum", tmp_path)), FLOAT32).eval()
    weights, own = pack(0, full_tensors(model, 0)), logprobs(model)
    engine = make_engine(tmp_path, weight_sync=SyncBackend.object_store)
    WeightReceiver("engine", engine, SyncConfig()).load_weights(weights)
    assert error(engine, own) < ROUNDING


@pytest.mark.parametrize("name", ["llama4scaled", "qwen1m"])
def test_keys_for_long_contexts_mean_to_an_engine_what_they_mean_to_the_learner(
    name: str, make_engine: Callable[..., Engine], tmp_path: Path
) -> None:
    own = logprobs(models.load_model(str(write_model(name, tmp_path)), FLOAT32).eval())
    assert error(make_engine(tmp_path), own) < ROUNDING


@pytest.mark.parametrize(("name", "layer"), [("glm4", "gate_up_proj"), ("minicpm3", "q_a_proj")])
def test_an_adapter_that_vllm_cannot_place_is_refused_with_its_layer(
    make_engine: Callable[..., Engine], tmp_path: Path, name: str, layer: str
) -> None:
    model = models.load_model(str(write_model(name, tmp_path)), FLOAT32)
    add_adapter(model, LORA, seed=0)
    weights = pack_adapter(0, model, pack_base(model))
    engine = make_engine(tmp_path, weight_sync=SyncBackend.object_store, adapter=LORA)
    with pytest.raises(RaftError, match=rf"sync\.adapter=hot: .*{layer}.*; set sync\.adapter=merged"):
        WeightReceiver("engine", engine, SyncConfig()).load_weights(weights)


def test_a_model_that_also_sees_is_refused_where_vllm_lacks_a_package_for_that(tmp_path: Path) -> None:
    with pytest.raises(ModelError, match=r"Mistral3\w+ needs the package torchvision, .* install torchvision torch==2"):
        check_packages(str(write_model("mistral3", tmp_path)), FLOAT32)


def test_the_first_engine_of_an_architecture_starts_no_second_vllm_to_look_at_it(
    make_engine: Callable[..., Engine], tiny_model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from vllm.model_executor.models import registry

    monkeypatch.setenv("VLLM_CACHE_ROOT", str(tmp_path))
    monkeypatch.setattr(registry, "_SUBPROCESS_COMMAND", ["false"])
    registry._try_inspect_model_cls.cache_clear()
    make_engine(tiny_model)
    assert list(tmp_path.glob("modelinfos/*Llama*"))


def test_an_engine_on_the_cpu_compiles_nothing_though_torch_was_set_up_before(
    make_engine: Callable[..., Engine], tiny_model: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import torch._dynamo.utils

    monkeypatch.setattr(torch._dynamo.config, "disable", False)
    torch._dynamo.utils.counters.clear()
    make_engine(tiny_model).logprobs(PROMPT, RESPONSE)
    assert not torch._dynamo.utils.counters["frames"]


def refused(case: Case) -> AbstractContextManager[Any]:
    """GPT-OSS's experts are read once by vLLM, and the engine says so."""
    if "gptoss" in case.folder.name:
        return pytest.raises(RaftError, match="does not take up new weights for the experts")
    return nullcontext()


def test_what_vllm_refuses_of_its_settings_is_said(ray_cluster: None, quick_engines: None, tmp_path: Path) -> None:
    folder = str(write_model("gemma2", tmp_path))
    with pytest.raises(RaftError, match=r"^vLLM refuses its settings: .*'gemma2' does not support float16"):
        Engine(folder, ModelConfig(dtype=Dtype.float16), RolloutConfig(), context=CONTEXT)


def test_a_cache_too_small_for_the_context_is_refused_by_its_key(
    make_engine: Callable[..., Engine], tiny_model: Path
) -> None:
    with pytest.raises(RaftError, match=r"^rollout\.kv_cache_gib=0\.0001: too little for \d+ tokens; raise it"):
        make_engine(tiny_model, kv_cache_gib=0.0001)
