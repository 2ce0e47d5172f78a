"""Open instruction models that the preset `auto` suggests, with their shapes, so that planning needs no download.

All are licensed under Apache-2.0 and need no account.
"""

import json
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raft_ray.errors import ModelError
from raft_ray.planning.layout_search import LayoutSearch, RatedLayout


@dataclass(frozen=True)
class OpenModel:
    """The hub name of a dense Qwen3 model, and the values in which its config.json differs from the other sizes."""

    name: str
    layers: int
    hidden: int
    mlp_width: int
    heads: int
    ties_head: bool

    @property
    def parameters(self) -> float:
        """The number of parameters that the model's name states."""
        return 1e9 * float(self.name.rpartition("-")[2].removesuffix("B"))

    def hf_config(self) -> dict[str, Any]:
        """Returns the keys of the model's config.json that decide its size."""
        return {
            "architectures": ["Qwen3ForCausalLM"],
            "model_type": "qwen3",
            "num_hidden_layers": self.layers,
            "hidden_size": self.hidden,
            "intermediate_size": self.mlp_width,
            "num_attention_heads": self.heads,
            "num_key_value_heads": 8,
            "head_dim": 128,
            "max_position_embeddings": 40960,
            "tie_word_embeddings": self.ties_head,
            "vocab_size": 151936,
        }


OPEN_MODELS = (
    OpenModel("Qwen/Qwen3-0.6B", layers=28, hidden=1024, mlp_width=3072, heads=16, ties_head=True),
    OpenModel("Qwen/Qwen3-1.7B", layers=28, hidden=2048, mlp_width=6144, heads=16, ties_head=True),
    OpenModel("Qwen/Qwen3-4B", layers=36, hidden=2560, mlp_width=9728, heads=32, ties_head=True),
    OpenModel("Qwen/Qwen3-8B", layers=36, hidden=4096, mlp_width=12288, heads=32, ties_head=False),
    OpenModel("Qwen/Qwen3-14B", layers=40, hidden=5120, mlp_width=17408, heads=40, ties_head=False),
)


def fitting_models(search: LayoutSearch) -> Iterator[tuple[str, RatedLayout]]:
    """Yields the name and the layout of each open model with which the run of `search` fits, from the smallest on."""
    adapter = dict(search.adapter)
    if "learner.lora.target_modules" in adapter:
        adapter["learner.lora.target_modules"] = ["down_proj"]
    with tempfile.TemporaryDirectory() as folder:
        for model in OPEN_MODELS:
            Path(folder, "config.json").write_text(json.dumps(model.hf_config()))
            try:
                layout = replace(search, folder=folder, adapter=adapter).best()
            except ModelError:  # The user's keys name layers of another architecture.
                return
            if not layout.fits:
                return
            yield model.name, layout
