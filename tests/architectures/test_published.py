"""Models in the form in which they were published: by transformers 4 or their makers, with other keys and names."""

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
import transformers as hf
from safetensors.torch import load_file, save_file

from actors.distill import model_export
from actors.engine.weight_sync import WeightVersion
from actors.engine.weights import full_tensors
from raft_ray import models
from raft_ray.compare.derived import derive_folder, interpolate
from raft_ray.config import Dtype, ModelConfig
from raft_ray.errors import ModelError
from raft_ray.evaluate.drift import weight_distance
from raft_ray.models.weight_files import in_checkpoints

from .models import write_model
from .tokenizers import GENERATION, SIZE, TOKENIZERS

FLOAT32 = ModelConfig(dtype=Dtype.float32)
TEXT = {"vocab_size": SIZE, "hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "head_dim": 32}
TEXT |= {"num_attention_heads": 2, "num_key_value_heads": 1, "max_position_embeddings": 512, "pad_token_id": 0}
TOWER = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2, "image_size": 28}
QWENS = {"depth": 1, "hidden_size": 32, "intermediate_size": 32, "num_heads": 2, "out_hidden_size": 64}
QWEN = TEXT | {"rope_scaling": {"rope_type": "default", "mrope_section": [4, 6, 6]}}


def as_llava(name: str) -> str:
    name = name.replace("model.language_model.", "language_model.model.").removeprefix("model.")
    return re.sub(r"^lm_head", "language_model.lm_head", name)


def as_qwen(name: str) -> str:
    return name.replace("language_model.", "").replace("model.visual", "visual")


PUBLISHED: dict[str, tuple[dict[str, Any], Callable[[str], str], bool]] = {
    "mistral3": ({"text_config": TEXT | {"model_type": "mistral"}, "vision_config": TOWER}, as_llava, False),
    "gemma3": ({"text_config": TEXT, "vision_config": TOWER, "mm_tokens_per_image": 4}, as_llava, True),
    "qwen2_5_vl": (QWEN | {"vision_config": QWENS, "tie_word_embeddings": True}, as_qwen, True),
    "qwen3_vl_moe": (
        {
            "text_config": QWEN | {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 48},
            "vision_config": QWENS | {"deepstack_visual_indexes": [0]},
            "tie_word_embeddings": False,
        },
        str,
        False,
    ),
    "llama4": (
        {
            "text_config": TEXT | {"intermediate_size_mlp": 96, "num_local_experts": 2},
            "vision_config": TOWER | dict.fromkeys(["projector_input_dim", "projector_output_dim"], 32),
        },
        str,
        False,
    ),
}
"""By `model_type`: config.json, what the file calls a tensor, and whether the head is the embeddings."""


def publish(kind: str, folder: Path) -> Path:
    """The chat template is the processor's alone, as Mistral Small 3.1 has it."""
    config, renamed, tied = PUBLISHED[kind]
    TOKENIZERS["plain"]().save_pretrained(folder)
    template = folder / "chat_template.jinja"
    for name, content in {
        "config": config | {"model_type": kind},
        "generation_config": GENERATION["plain"],
        "chat_template": {"chat_template": template.read_text()},
    }.items():
        (folder / f"{name}.json").write_text(json.dumps(content))
    template.unlink()
    torch.manual_seed(0)
    state = hf.AutoModelForImageTextToText.from_config(hf.AutoConfig.from_pretrained(folder)).state_dict()
    tensors = {
        renamed(name): 0.1 * torch.randn((each.mT if kind == "qwen3_vl_moe" and ".experts." in name else each).shape)
        for name, each in state.items()
        if not (tied and name == "lm_head.weight")
    }
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    return folder


def logits(model: Any) -> torch.Tensor:
    with torch.no_grad():
        return torch.as_tensor(model.eval()(input_ids=torch.arange(3, 40)[None]).logits)


def shapes(folder: Path) -> dict[str, torch.Size]:
    return {name: tensor.shape for name, tensor in load_file(folder / "model.safetensors").items()}


@pytest.mark.parametrize("kind", PUBLISHED)
def test_a_published_model_comes_out_as_it_went_in_also_of_a_second_training(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(model_export.ray, "get", lambda packed, timeout: packed)
    base = published = publish(kind, tmp_path / "base")
    for tuned in (tmp_path / "first", tmp_path / "second"):
        models.check_weights(str(base), FLOAT32)
        model = models.load_model(str(base), FLOAT32)
        assert model.num_parameters() == models.empty_model(str(base), FLOAT32).num_parameters()
        for name, parameter in model.named_parameters():
            parameter.data *= 1 if re.search("vis|multi_modal", name) else 1.1
        state = dict(full_tensors(model, 0))
        record = SimpleNamespace(write=lambda _: None)
        model_export.export_model._function(FLOAT32, str(base), WeightVersion(1, state), str(tuned), record, None)

        assert shapes(tuned) == shapes(published)
        said, was = (json.loads((folder / "config.json").read_text()) for folder in (tuned, published))
        assert said.keys() - was.keys() == {"dtype", "torch_dtype"}
        assert said.get("text_config", said)["tie_word_embeddings"] is PUBLISHED[kind][2]  # where transformers 4 looks
        sent = in_checkpoints(model.config.get_text_config(), state.items())
        assert all(tensor.shape == shapes(published)[name] for name, tensor in sent if ".experts." in name)
        distance = weight_distance(str(base), str(tuned))
        assert [distance["total"], *distance["layers"].values()] == pytest.approx([0.1] * 5, rel=1e-4)
        derive_folder(str(base), str(tuned), end := tuned.with_suffix(".end"), partial(interpolate, alpha=1))
        assert torch.equal(logits(models.load_model(str(end), FLOAT32)), logits(model))
        base = tuned


@pytest.mark.parametrize("kind", ["gemma3", "qwen2_5_vl"])
def test_an_adapter_with_the_names_of_the_published_model_is_its_adapter(kind: str, tmp_path: Path) -> None:
    base, adapter = publish(kind, tmp_path / "base"), tmp_path / "adapter"
    adapter.mkdir()
    settings = {"peft_type": "LORA", "r": 2, "lora_alpha": 2, "target_modules": ["o_proj"]}
    (adapter / "adapter_config.json").write_text(json.dumps(settings))
    layers = [name.removesuffix(".weight") for name in shapes(base) if name.endswith(".o_proj.weight")]
    both = {"A": (2, 64), "B": (64, 2)}
    tensors = {f"base_model.model.{name}.lora_{ab}.weight": torch.ones(both[ab]) for name in layers for ab in both}
    save_file(tensors, adapter / "adapter_model.safetensors")

    models.write_merged(str(base), str(adapter), FLOAT32, tmp_path / "merged")
    before, after = (load_file(folder / "model.safetensors") for folder in (base, tmp_path / "merged"))
    assert len(layers) == 2
    for name in layers:
        torch.testing.assert_close(after[f"{name}.weight"], before[f"{name}.weight"] + 2)


@pytest.mark.parametrize("pickled", [False, True])
@pytest.mark.parametrize("kind", [kind for kind, (*_, tied) in PUBLISHED.items() if tied])
def test_a_stored_head_is_refused_unless_it_is_the_embeddings_that_it_is_tied_to(
    kind: str, pickled: bool, tmp_path: Path
) -> None:
    file = publish(kind, tmp_path) / "model.safetensors"
    tensors = {name: tensor.clone() for name, tensor in load_file(file).items()}
    (embeddings,) = (tensor for name, tensor in tensors.items() if name.endswith("embed_tokens.weight"))
    file.unlink()

    def load(head: torch.Tensor, *checks: Callable[[str, ModelConfig], object]) -> None:
        state = tensors | {PUBLISHED[kind][1]("lm_head.weight"): head}
        torch.save(state, tmp_path / "pytorch_model.bin") if pickled else save_file(state, file, {"format": "pt"})
        for check in checks:
            check(str(tmp_path), ModelConfig(dtype=Dtype.float32, allow_pickle=pickled))

    load(embeddings.clone(), models.check_weights, models.load_model)
    for check in [models.load_model] + [models.check_weights] * (not pickled):
        with pytest.raises(ModelError, match=r"lm_head\.weight and \S+ differ, but config\.json ties them"):
            load(embeddings + 1, check)


def test_experts_are_exported_as_the_base_has_them_also_where_transformers_5_wrote_it(tmp_path: Path) -> None:
    base = publish("qwen3_vl_moe", tmp_path)
    state = dict(full_tensors(models.load_model(str(base), FLOAT32), 0))
    save_file({name: tensor.clone() for name, tensor in state.items()}, base / "model.safetensors", {"format": "pt"})
    stored = models.checkpoint_tensors(str(base), FLOAT32, state)
    assert {name: tensor.shape for name, tensor in stored.items()} == shapes(base)


def test_an_adapter_on_experts_is_refused_with_what_helps(tmp_path: Path) -> None:
    base = write_model("qwen3moe", tmp_path / "base")
    settings = {"peft_type": "LORA", "r": 2, "target_modules": ["q_proj", "gate_proj", "up_proj", "down_proj"]}
    (tmp_path / "adapter_config.json").write_text(json.dumps(settings))
    with pytest.raises(ModelError, match=r"holds experts, .* merge_and_unload"):
        models.adapted_model(str(base), str(tmp_path), FLOAT32)


def test_a_tokenizer_whose_rules_are_code_is_not_guessed(tmp_path: Path) -> None:
    write_model("plain", tmp_path)
    (tmp_path / "tokenizer.json").rename(tmp_path / "tiktoken.model")
    (tmp_path / "tokenizer_config.json").write_text(json.dumps({"auto_map": {"AutoTokenizer": ["own.Own", None]}}))
    with pytest.raises(ModelError, match="its tokenizer needs custom code"):
        models.load_tokenizer(str(tmp_path), FLOAT32)


def test_a_layer_that_guesses_further_tokens_is_no_part_of_the_weight_distance(tmp_path: Path) -> None:
    for name, value in (("base", 1.0), ("tuned", 1.5)):
        (folder := tmp_path / name).mkdir()
        (folder / "config.json").write_text('{"num_hidden_layers": 1}')
        tensors = {"model.layers.0.weight": torch.tensor([value]), "model.layers.1.weight": torch.ones(9)}
        save_file(tensors, folder / "model.safetensors")
    assert weight_distance(str(tmp_path / "base"), str(tmp_path / "tuned")) == {"total": 0.5, "layers": {"0": 0.5}}
