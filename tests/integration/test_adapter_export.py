"""`raft-ray export` of LoRA runs: the adapter of a run that has ended and of a checkpoint, alone and merged."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import ray
import torch
from safetensors.torch import load_file
from typer.testing import CliRunner

from raft_ray import models
from raft_ray.cli import app
from raft_ray.config import Config, Dtype, ModelConfig

pytestmark = pytest.mark.usefixtures("ray_cluster")
FLOAT32 = ModelConfig(dtype=Dtype.float32)
LORA = ("distill.method=sft", "learner.lora.rank=4", "learner.lr=0.02", "learner.checkpoint_every=1")
FILES = ("adapter_config.json", "adapter_model.safetensors")


def export(run: Path, out: Path, *options: str) -> str:
    done = CliRunner().invoke(app, ["export", str(run), str(out), *options])
    assert done.exit_code == 0, done.output
    return done.stdout.replace("\n", "")


def trained(folder: Path, make_config: Callable[..., Config], *keys: str) -> Path:
    from actors.run import train

    return train(make_config(folder, *LORA, *keys, "learner.max_steps=3")).parent


@pytest.fixture(scope="module")
def plain(ray_cluster: None, make_config: Callable[..., Config], tmp_path_factory: pytest.TempPathFactory) -> Path:
    return trained(tmp_path_factory.mktemp("plain") / "run", make_config)


@pytest.mark.parametrize("sharded", [False, True])
def test_the_adapter_of_a_checkpoint_is_the_runs_at_its_step(
    sharded: bool, plain: Path, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    keys = ("learner.zero_stage=3", "model.dtype=bfloat16")
    run = trained(tmp_path / "run", make_config, *keys) if sharded else plain
    assert "adapter of the finished model" in export(run, tmp_path / "last", "--format", "adapter")
    assert "adapter of step 3" in export(run, tmp_path / "third", "--format", "adapter", "--step", "3")
    assert "adapter of step 2" in export(run, tmp_path / "second", "--format", "adapter", "--step", "2")
    for name in FILES:
        whole = (run / "adapter" / name).read_bytes()
        assert (tmp_path / "last" / name).read_bytes() == (tmp_path / "third" / name).read_bytes() == whole
    second, third = (load_file(tmp_path / name / FILES[1]) for name in ("second", "third"))
    assert second.keys() == third.keys()
    assert any(not torch.equal(second[name], third[name]) for name in second)


def test_peft_and_vllm_compute_with_the_adapter_what_the_merged_model_does(plain: Path, tmp_path: Path) -> None:
    import peft

    export(plain, tmp_path / "adapter", "--format", "adapter")
    said = export(plain, tmp_path / "merged", "--format", "merged")
    assert float(said.split("weight distance from its base ")[1].split(":")[0]) > 1e-3
    merged, model = (load_file(folder / "model.safetensors") for folder in (tmp_path / "merged", plain / "model"))
    assert merged.keys() == model.keys()
    assert all(torch.equal(merged[name], model[name]) for name in merged)
    for name in ("generation_config.json", "chat_template.jinja"):  # It stops and thinks as the run's.
        assert (tmp_path / "merged" / name).read_bytes() == (plain / "model" / name).read_bytes()

    base: Any = models.load_model(models.resolve(models.TINY), FLOAT32)
    whole: Any = models.load_model(str(tmp_path / "merged"), FLOAT32)
    prompts = [list(range(start, start + 20)) for start in range(5, 305, 25)]
    with torch.no_grad():
        before = base(input_ids=torch.tensor(prompts)).logits
        logits = whole(input_ids=torch.tensor(prompts)).logits
        adapted = peft.PeftModel.from_pretrained(base, tmp_path / "adapter")(input_ids=torch.tensor(prompts)).logits
    assert torch.allclose(adapted, logits, rtol=1e-4, atol=1e-4)
    # vLLM itself reads the folder, as `vllm serve --lora-modules` does.
    served = torch.tensor(vllm_next(models.resolve(models.TINY), tmp_path / "adapter", prompts))
    expected = logits[:, -1].log_softmax(-1)
    assert torch.equal(served[:, 0].long(), expected.argmax(-1))
    assert torch.allclose(served[:, 1], expected.max(-1).values, atol=1e-3)
    assert not torch.allclose(served[:, 1], before[:, -1].log_softmax(-1).max(-1).values, atol=1e-2)


def vllm_next(base: str, adapter: Path, prompts: list[list[int]]) -> list[tuple[int, float]]:
    """The likeliest next token of each prompt and its log-probability."""
    from actors.runtime.cluster import actor_options

    @ray.remote
    def answer() -> list[tuple[int, float]]:
        import os

        os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "TORCH_COMPILE_DISABLE": "1"}
        from vllm import LLM, SamplingParams, TokensPrompt
        from vllm.lora.request import LoRARequest

        llm = LLM(
            model=base,
            dtype="float32",
            max_model_len=64,
            enable_lora=True,
            max_lora_rank=8,
            kv_cache_memory_bytes=2**27,
            enforce_eager=True,
            distributed_executor_backend="uni",
        )
        outputs = llm.generate(
            [TokensPrompt(prompt_token_ids=ids) for ids in prompts],
            SamplingParams(temperature=0.0, max_tokens=1, logprobs=1, detokenize=False),
            lora_request=LoRARequest("exported", 1, str(adapter)),
            use_tqdm=False,
        )
        firsts = [(output.outputs[0].token_ids[0], output.outputs[0].logprobs[0]) for output in outputs]
        return [(token, logprobs[token].logprob) for token, logprobs in firsts]

    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    found: list[tuple[int, float]] = ray.get(answer.options(**options).remote(), timeout=400)
    return found
