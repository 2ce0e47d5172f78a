"""What engines on GPUs ask of vLLM, as far as it can be seen without one, and the turns of their threads."""

import os
import pickle
import runpy
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, Literal

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from seeing_model import save_seeing_model
from transformers import AutoConfig

from actors.engine import vllm_engine
from actors.engine.vllm_engine import Engine, FairLock, seed_worker
from actors.engine.weights import PackedWeights
from actors.runtime.cluster import sized_by
from raft_ray.config import ModelConfig, RolloutConfig, SyncBackend
from raft_ray.errors import RaftError
from raft_ray.models import TINY


@pytest.fixture
def vllm(monkeypatch: pytest.MonkeyPatch) -> Any:
    """In the place of the package, beside a GPU; `LLM` gives what it was called with."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda: (100, 100))
    for name in ("VLLM_ENABLE_V1_MULTIPROCESSING", "VLLM_LOGGING_LEVEL", "VLLM_NO_USAGE_STATS"):
        monkeypatch.setenv(name, "0")
    parts = ("", ".config", ".config.lora", ".lora", ".lora.request", ".sampling_params")
    fakes: dict[str, Any] = {f"vllm{part}": ModuleType(f"vllm{part}") for part in parts}
    fakes["vllm"].SamplingParams = fakes["vllm"].TokensPrompt = fakes["vllm"].LLM = SimpleNamespace
    fakes["vllm.sampling_params"].StructuredOutputsParams = SimpleNamespace
    fakes["vllm.config.lora"].MaxLoRARanks, fakes["vllm.lora.request"].LoRARequest = Literal[1, 8], SimpleNamespace
    for name, module in fakes.items():
        monkeypatch.setitem(sys.modules, name, module)
    return fakes["vllm"]


def test_the_evaluation_asks_for_as_many_gpus_as_a_rollout_actor() -> None:
    assert sized_by(RolloutConfig(tensor_parallel=4, num_gpus=4))["num_gpus"] == 4


def test_an_engine_reads_every_prompt_as_if_it_had_read_none_before(vllm: Any) -> None:
    engine, done = Engine(TINY, ModelConfig(), RolloutConfig(), context=64), []
    engine.llm.reset_prefix_cache = lambda: done.append("forgets")
    engine.llm.collective_rpc = lambda *_, **__: None
    engine.llm.generate = lambda prompts, *_, **__: done.append("reads") or []
    for _ in range(2):
        engine.generate([[1, 2]], max_new_tokens=1, temperature=1.0)
    assert done == ["forgets", "reads"] * 2


def test_an_engines_workers_share_the_gpus_of_its_actor(vllm: Any) -> None:
    asked = {
        parallel: Engine(TINY, ModelConfig(), RolloutConfig(tensor_parallel=parallel), context=64, in_flight=True).llm
        for parallel in (1, 2)
    }
    # Ray's executor would want GPUs of its own beside those of the actor.
    assert [asked[parallel].distributed_executor_backend for parallel in (1, 2)] == ["uni", "mp"]
    # Else the tokens after an update in flight would have been begun before it.
    assert asked[1].async_scheduling is False


def test_a_gpu_has_taken_in_new_weights_before_another_thread_generates_with_them(vllm: Any) -> None:
    engine, done = Engine(TINY, ModelConfig(), RolloutConfig(), context=64, in_flight=True), []
    engine.llm.sleep = lambda **_: done.append("paused")
    engine.llm.wake_up = lambda **_: done.append("goes on")
    engine.llm.collective_rpc = done.append
    with engine.paused():
        done.append("new weights")
    assert done == ["paused", "new weights", "synchronize_device", "goes on"]


def test_of_a_model_that_also_sees_engines_are_the_text_model_that_learners_send(
    vllm: Any, tmp_path: Path, tiny_model: Path
) -> None:
    folder, plain = str(save_seeing_model(tmp_path, tiny_model)), AutoConfig.from_pretrained(tiny_model)
    for sync, kind in ((SyncBackend.object_store, "CausalLM"), (None, "ConditionalGeneration")):
        llm = Engine(folder, ModelConfig(), RolloutConfig(), context=64, weight_sync=sync).llm
        assert llm.language_model_only
        assert llm.hf_overrides(AutoConfig.from_pretrained(folder)).architectures == [f"Qwen3_5For{kind}"]
        assert llm.hf_overrides(plain) is plain


@pytest.mark.parametrize("tied", [False, True])
def test_an_engine_without_weights_ties_the_head_of_mistral_3_as_its_checkpoints_do(tied: bool, tmp_path: Path) -> None:
    save_file({"embed" if tied else "language_model.lm_head.weight": torch.ones(1)}, tmp_path / "model.safetensors")
    config = AutoConfig.for_model("mistral3", text_config={"model_type": "mistral"})
    assert vllm_engine._settled(config, str(tmp_path), None, trained=True).tie_word_embeddings is tied


def test_an_engine_reads_the_files_that_transformers_reads_whatever_the_machine_says(
    vllm: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VLLM_USE_MODELSCOPE", "true")
    monkeypatch.setattr(vllm_engine.models, "weights_folder", lambda name, _: f"fetched {name}")
    llm = Engine(TINY, ModelConfig(allow_pickle=True), RolloutConfig(), context=64).llm
    # "auto" would be Mistral's own format, where a folder has that as well.
    assert (llm.model, llm.load_format) == (f"fetched {TINY}", "hf")
    assert "VLLM_USE_MODELSCOPE" not in os.environ


@pytest.mark.parametrize("asked", [{}, {"VLLM_USE_FLASHINFER_SAMPLER": "1"}])
def test_an_engine_compiles_a_sampler_only_on_request(
    vllm: Any, asked: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    others = {name: value for name, value in os.environ.items() if "FLASHINFER" not in name}
    monkeypatch.setattr(os, "environ", others | asked)
    Engine(TINY, ModelConfig(), RolloutConfig(), context=64)
    assert os.environ["VLLM_USE_FLASHINFER_SAMPLER"] == ("1" if asked else "0")
    assert os.environ["VLLM_ALLREDUCE_USE_FLASHINFER"] == "0"


def test_a_tied_head_need_not_be_sent_wherever_the_model_has_it(vllm: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    parent = type("Parent", (), {"start_weight_update": lambda self: None})
    transfer = "vllm.distributed.weight_transfer"
    for name, contents in {
        "vllm.distributed": {},
        transfer: {"WeightTransferEngineFactory": SimpleNamespace(register_engine=lambda *_: None)},
        f"{transfer}.ipc_engine": {"IPCWeightTransferEngine": parent},
        f"{transfer}.nccl_engine": {"NCCLWeightTransferEngine": parent},
    }.items():
        module = ModuleType(name)
        vars(module).update(contents)
        monkeypatch.setitem(sys.modules, name, module)
    engine = runpy.run_path(str(Path(vllm_engine.__file__).with_name("weight_engines.py")))["NcclEngine"]()
    tied = SimpleNamespace(tie_word_embeddings=True)
    # The text config of Qwen2.5-VL does not say it.
    for prefix, text in (("", tied), ("language_model.", tied), ("language_model.", SimpleNamespace())):
        engine.model_config = SimpleNamespace(hf_config=tied, hf_text_config=text)
        names = [f"{prefix}lm_head.weight", f"{prefix}model.embed_tokens.weight"]
        engine.model = SimpleNamespace(named_parameters=lambda names=names, **_: [(name, object()) for name in names])
        engine.start_weight_update()
        assert list(engine.missing.values()) == [names[1]]


def test_engines_start_on_one_gpu_one_after_the_other(vllm: Any) -> None:
    starting: list[int] = []

    def measure(**_: Any) -> None:
        starting.append(1)
        time.sleep(0.1)
        assert starting == [1]
        starting.clear()

    vllm.LLM = measure
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: Engine(TINY, ModelConfig(), RolloutConfig(), context=64), range(3)))


def test_an_engine_whose_share_of_a_gpu_leaves_no_cache_names_the_key(
    vllm: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(**_: Any) -> None:
        raise ValueError("No available memory for the cache blocks. Try increasing `gpu_memory_utilization`")

    vllm.LLM = full
    with pytest.raises(RaftError, match=r"^rollout\.gpu_memory_utilization=0\.85: too little for 64 tokens; raise it"):
        Engine(TINY, ModelConfig(), RolloutConfig(), context=64)


def test_a_seed_decides_what_vllm_draws_on_the_cpu_and_on_a_gpu() -> None:
    def drawn(seed: int) -> tuple[int, int]:
        seed_worker(None, seed)
        return np.random.randint(2**60), int(torch.randint(2**60, (1,)))

    assert drawn(17) == drawn(17) != drawn(18)
    assert drawn(2**40) == drawn(2**40)


def test_packed_weights_go_to_other_processes_in_parts_that_are_all_there() -> None:
    tensors = [(str(size), torch.arange(size, dtype=torch.float32)) for size in (3, 1, 9, 2)]
    tensors += [("half", torch.randn(3, 2).bfloat16().t()), ("scalar", torch.tensor(7))]
    parts = list(PackedWeights.of(tensors).split(16))
    assert [[name for name, _ in part] for part in parts] == [["3", "1"], ["9"], ["2"], ["half"], ["scalar"]]
    buffers: list[pickle.PickleBuffer] = []
    sent = pickle.dumps(parts, protocol=5, buffer_callback=buffers.append)
    # Readers on a node share the memory of all of it.
    assert sum(buffer.raw().nbytes for buffer in buffers) == sum(tensor.nbytes for _, tensor in tensors)
    arrived = [each for part in pickle.loads(sent, buffers=buffers) for each in part]
    for (name, got), (wanted, tensor) in zip(arrived, tensors, strict=True):
        assert (name, got.dtype) == (wanted, tensor.dtype)
        assert torch.equal(got, tensor)


LIMIT = 30


def waits(lock: FairLock) -> bool:
    """Whether a thread waits for a lock that is held."""
    return lock._next.locked()


def test_whoever_waits_has_the_lock_when_its_holder_gives_way_or_leaves_and_errors_leave_too() -> None:
    lock, log = FairLock(), []

    def visit(name: str) -> None:
        with lock:
            log.append(name)
            raise KeyError(name)

    with ThreadPoolExecutor() as pool:
        with lock:
            lock.give_way()  # to nobody
            visits = []
            for turn in ("first", "second"):
                visits.append(pool.submit(visit, f"{turn} visit"))
                while not waits(lock):
                    pass
                log.append(f"{turn} turn")
                if turn == "first":
                    lock.give_way()
        assert all(isinstance(each.exception(LIMIT), KeyError) for each in visits)
    with lock:
        log.append("still open")
    assert log == ["first turn", "first visit", "second turn", "second visit", "still open"]


@pytest.mark.parametrize(("free", "share"), [(100, 0.85), (50, 0.485)])
@pytest.mark.parametrize("sync", [None, SyncBackend.object_store])
def test_an_engine_takes_no_more_memory_than_is_free(vllm, monkeypatch, free, share, sync):
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda: (free, 100))
    engine = Engine(TINY, ModelConfig(), RolloutConfig(num_gpus=1), context=64, weight_sync=sync)
    assert engine.llm.gpu_memory_utilization == pytest.approx(share)
