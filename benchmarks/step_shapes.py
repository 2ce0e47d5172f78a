"""The models and steps that `gpu_step.py` times: real architectures with random weights, and rows of random tokens."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from transformers import AutoConfig, AutoModelForCausalLM

from raft_ray.config import Response
from raft_ray.config.streams import TABLE, Stream
from raft_ray.distill.order import SampleId
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.models.prompts import EncodedRow


def _sizes(hidden: int, mlp: int, layers: int, heads: int, kv_heads: int, vocabulary: int) -> dict[str, Any]:
    names = "hidden_size intermediate_size num_hidden_layers num_attention_heads num_key_value_heads vocab_size"
    return dict(zip(names.split(), (hidden, mlp, layers, heads, kv_heads, vocabulary), strict=True))


MODELS: dict[str, tuple[str, dict[str, Any]]] = {
    "3b": ("smollm3", _sizes(2048, 11008, 36, 16, 4, 128256) | {"tie_word_embeddings": True}),
    "8b": ("qwen3", _sizes(4096, 12288, 36, 32, 8, 151936) | {"head_dim": 128}),
    "tiny": ("qwen3", _sizes(64, 96, 2, 4, 2, 512) | {"head_dim": 16, "tie_word_embeddings": True}),
}
"""SmolLM3-3B, Qwen3-8B, and a model for tests."""


class StreamShape(NamedTuple):
    """The rows of one stream in a step, and their mean numbers of tokens."""

    stream: Stream
    rows: int
    opening: int
    """The part of the prompt that all rows share."""
    prompt: int
    answer: int
    response: int
    spread: float = 0.5
    """Lengths vary by this share of their mean."""


_SAMPLED = replace(TABLE, response=Response.sampled)
_REHEARSAL = Stream(name="rehearsal", response=Response.stored, front_load=0.5).holding(0.062)
_NEIGHBOURS = Stream(name="neighbours", response=Response.stored, front_load=0.7).holding(1.2)
SHAPES = {
    "paper": [StreamShape(_SAMPLED, 16, 30, 30, 200, 200)],
    "long": [StreamShape(_SAMPLED, 16, 30, 370, 800, 800, spread=0.25)],
    "facts": [
        StreamShape(TABLE, 16, 66, 14, 11, 0),
        StreamShape(_REHEARSAL, 1, 66, 30, 0, 32),
        StreamShape(_NEIGHBOURS, 8, 66, 14, 0, 20),
    ],
}


@dataclass
class StreamRows:
    """The rows of one stream in a step, with their scored responses if the stream has any."""

    stream: Stream
    rows: list[EncodedRow]
    samples: list[Sample]


def write_model(name: str, folder: Path, device: torch.device) -> None:
    """Saves a model of `MODELS` with random weights in bfloat16, unless `folder` has it."""
    if (folder / "config.json").exists():
        return
    kind, sizes = MODELS[name]
    torch.manual_seed(0)
    with device:
        model = AutoModelForCausalLM.from_config(AutoConfig.for_model(kind, **sizes), dtype=torch.bfloat16)
    model.save_pretrained(folder, max_shard_size="2GB")
    (folder / "tokenizer.json").write_text("{}")  # A model folder needs one, but no text is read.


def make_step(shape: str, seed: int, vocabulary: int, kept: int, shrink: int = 1) -> list[StreamRows]:
    """Draws the rows of one step, with the teacher's top `kept` tokens. All lengths are divided by `shrink`."""
    random, parts, index = np.random.default_rng(seed), [], 0

    def ids(mean: int, spread: float) -> list[int]:
        length = max(2, round(mean * random.uniform(1 - spread, 1 + spread) / shrink)) if mean else 0
        return [int(token) for token in random.integers(3, vocabulary, length)]

    for each in SHAPES[shape]:
        part = StreamRows(each.stream, [], [])
        for _ in range(each.rows):
            prompt = [*range(3, 3 + each.opening // shrink), *ids(each.prompt, each.spread)]
            answer, response = ids(each.answer, each.spread), ids(each.response, each.spread)
            teacher_prompt = prompt + answer + ids(20, 0) if answer else prompt
            part.rows.append(EncodedRow(index, prompt, answer, teacher_prompt, stream=each.stream.name))
            if each.stream.scored:
                top = (random.integers(0, vocabulary, (len(response), 1)) + 7 * np.arange(kept)) % vocabulary
                logprobs = np.log(random.dirichlet(np.ones(kept), len(response))).astype(np.float16)
                info = SampleInfo(SampleId(0, index), 0, len(response), False, "")
                trajectory = Trajectory(info, np.asarray(response, dtype=np.int32))
                part.samples.append(Sample(trajectory, top.astype(np.int32), logprobs))
            index += 1
        parts.append(part)
    return parts
