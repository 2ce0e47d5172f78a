"""A model that is loaded is the folder's, whole; what cannot be trained is refused before anything starts."""

import json
import logging
import shutil
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers as hf
from safetensors.torch import load_file, save_file

from raft_ray import models
from raft_ray.config import Dtype, ModelConfig
from raft_ray.errors import ModelError
from raft_ray.models.load_checks import check_repeatable, checkpoint_layers, keeps_spaces
from raft_ray.models.weight_files import INDEX

FLOAT32 = ModelConfig(dtype=Dtype.float32)


@pytest.fixture
def folder(tmp_path: Path, tiny_model: Path) -> Path:
    return Path(shutil.copytree(tiny_model, tmp_path / "model"))


def weights(change: Callable[[dict[str, torch.Tensor]], Any]) -> Callable[[Path], None]:
    def apply(folder: Path) -> None:
        tensors = load_file(folder / "model.safetensors")
        change(tensors)
        save_file(tensors, folder / "model.safetensors", metadata={"format": "pt"})

    return apply


def settings(file: str = "config.json", **values: Any) -> Callable[[Path], None]:
    def apply(folder: Path) -> None:
        path = folder / file
        path.write_text(json.dumps(json.loads(path.read_text()) | values))

    return apply


def prefixed(tensors: dict[str, torch.Tensor]) -> None:
    for name in list(tensors):
        tensors[f"module.{name}"] = tensors.pop(name)


def adapter(folder: Path) -> None:
    (folder / "adapter_config.json").write_text('{"peft_type": "LORA"}')


def adapter_alone(folder: Path) -> None:
    adapter(folder)
    (folder / "config.json").unlink()
    (folder / "model.safetensors").unlink()


def torn(folder: Path) -> None:
    path = folder / "model.safetensors"
    path.write_bytes(path.read_bytes()[:-1000])


def absent_shard(folder: Path) -> None:
    names = list(load_file(folder / "model.safetensors"))
    (folder / "model.safetensors").rename(folder / "model-00001-of-00002.safetensors")
    where = {name: f"model-0000{1 + (name == names[0])}-of-00002.safetensors" for name in names}
    (folder / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": where}))


def holding(name: str, content: bytes) -> Callable[[Path], None]:
    def apply(folder: Path) -> None:
        (folder / name).write_bytes(content)

    return apply


def old_copy(folder: Path) -> None:
    shutil.copy(folder / "model.safetensors", folder / "model_old.safetensors")


def beside_shards(folder: Path) -> None:
    shard = "model-00001-of-00001.safetensors"
    shutil.copy(folder / "model.safetensors", folder / shard)
    (folder / INDEX).write_text(json.dumps({"weight_map": dict.fromkeys(load_file(folder / shard), shard)}))


DOWN = "model.layers.1.mlp.down_proj.weight"
FAULTS: dict[str, tuple[Callable[[Path], None], str]] = {
    "a layer is missing": (weights(lambda t: t.pop(DOWN)), rf"1 tensors missing \({DOWN}\)"),
    "names of a wrapper": (weights(prefixed), r"tensors missing .*; \d+ tensors not of this model \(module\."),
    "a tensor too many": (weights(lambda t: t.update(more=torch.ones(1))), r"1 tensors not of this model \(more\)"),
    "another shape": (weights(lambda t: t.update({DOWN: torch.ones(3, 3)})), r"down_proj"),
    "no head": (settings(tie_word_embeddings=False), r"1 tensors missing \(lm_head\.weight\)"),
    "a head beside tied ones": (
        weights(lambda t: t.update({"lm_head.weight": torch.randn(512, 64)})),
        r"lm_head\.weight and model\.embed_tokens\.weight differ, but config\.json ties them",
    ),
    "an adapter beside the weights": (adapter, r"holds an adapter .* model\.adapter"),
    "an adapter alone": (adapter_alone, r"holds an adapter .* model\.path=BASE model\.adapter="),
    "a torn file": (torn, r"model\.safetensors: not a readable safetensors file"),
    "an old copy of the weights": (old_copy, r"transformers reads model\.safetensors alone, and vLLM all"),
    "whole weights beside shards": (beside_shards, r"transformers reads model\.safetensors, and vLLM the files"),
    "an absent shard": (absent_shard, r"model-00002-of-00002\.safetensors, which .* names, is missing"),
    "a config that is no JSON": (holding("config.json", b"{"), r"model\.path=.*config\.json line 1: not JSON"),
    "a config that is no text": (holding("config.json", b"\xff"), r"config\.json: cannot be read as UTF-8 text"),
    "a config without keys": (holding("config.json", b"[]"), r"config\.json: expected a JSON object, found list"),
    "a config of another kind": (
        holding("config.json", b'{"model_type": "llama", "hidden_size": "large"}'),
        "no model config could be loaded",
    ),
    "an encoder-decoder": (settings(model_type="t5"), "t5 is an encoder-decoder; name a causal language model"),
    "an index that is no JSON": (holding(INDEX, b"{"), r"index\.json line 1: not JSON"),
    "an index that leads out of the folder": (
        holding(INDEX, b'{"weight_map": {"a": "../model.safetensors"}}'),
        r"index\.json: its weight_map does not name a file of that folder",
    ),
    "an index without a map": (holding(INDEX, b'{"weight_map": ["a"]}'), r"index\.json: its weight_map does not name"),
    **{
        f"quantised by {method}": (
            settings(quantization_config={"quant_method": method, "bits": 4}),
            rf"quantised \({method}\), and cannot be trained",
        )
        for method in ("gptq", "awq", "bitsandbytes", "fp8", "compressed-tensors", "mxfp4")
    },
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_folder_that_is_not_a_whole_model_is_refused_in_one_line_without_reading_weights(
    fault: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # What transformers tells the terminal of it.
    said: list[str] = []
    monkeypatch.setattr(logging.Logger, "handle", lambda _, record: said.append(record.getMessage()))
    spoil, words = FAULTS[fault]
    spoil(folder)
    with pytest.raises(ModelError, match=words) as refused:
        models.check_weights(str(folder), FLOAT32)
    assert "\n" not in str(refused.value)
    assert str(folder) in str(refused.value)
    with pytest.raises(ModelError, match=words):
        models.load_model(str(folder), FLOAT32)
    assert not said


def test_quantised_weights_are_for_models_that_only_write_and_those_of_the_hub_are_refused_as_a_folders_are(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    FAULTS["quantised by bitsandbytes"][0](folder)
    monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *_, **__: str(folder))
    for name in ("some/model-4bit", str(folder)):
        assert models.model_context(name, FLOAT32) == 512
        assert models.load_chat(name, FLOAT32)
    to_train = partial(models.load_model, dropout=False)
    for refuse in (models.check_weights, models.check_trainable, models.load_model, to_train):
        with pytest.raises(ModelError, match=r"model\.path=some/model-4bit: .* quantised \(bitsandbytes\)"):
            refuse("some/model-4bit", FLOAT32)


@pytest.mark.parametrize("fault", ["an adapter beside the weights", "an old copy of the weights"])
def test_files_of_the_hub_that_transformers_and_vllm_read_otherwise_are_refused_before_training(
    fault: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spoil, words = FAULTS[fault]
    spoil(folder)
    monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *_, **__: str(folder))
    with pytest.raises(ModelError, match=words):
        models.load_model("some/model-4bit", FLOAT32)


def test_a_stored_copy_of_tied_embeddings_is_no_fault(folder: Path) -> None:
    weights(lambda t: t.update({"lm_head.weight": t["model.embed_tokens.weight"].clone()}))(folder)
    models.check_weights(str(folder), FLOAT32)


def test_a_byte_level_tokenizer_that_names_llamas_class_keeps_its_spaces(folder: Path) -> None:
    """As DeepSeek's Llama models do."""
    want = models.load_chat(str(folder), FLOAT32)
    settings("tokenizer_config.json", tokenizer_class="LlamaTokenizerFast")(folder)
    assert not keeps_spaces(hf.AutoTokenizer.from_pretrained(folder))
    assert models.load_chat(str(folder), FLOAT32).writes_as(want)


def test_pickled_weights_that_are_trusted_are_loaded(folder: Path) -> None:
    old_copy(folder)
    with pytest.raises(ModelError, match=r"transformers reads .* alone, and vLLM all"):
        models.load_model(str(folder), replace(FLOAT32, allow_pickle=True))
    (folder / "model_old.safetensors").unlink()
    torch.save(load_file(folder / "model.safetensors"), folder / "pytorch_model.bin")
    (folder / "model.safetensors").unlink()
    assert models.load_model(str(folder), replace(FLOAT32, allow_pickle=True))


SHAPE: dict[str, Any] = {
    "vocab_size": 512,
    "hidden_size": 64,
    "intermediate_size": 64,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "head_dim": 32,
    "initializer_range": 0.3,
}


def saved(config: Any, folder: Path) -> Path:
    torch.manual_seed(0)
    hf.AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    return folder


@pytest.mark.parametrize("dropout", [False, True])
def test_dropout_is_off_unless_it_is_asked_for(dropout: bool, folder: Path) -> None:
    saved(hf.LlamaConfig(**SHAPE, attention_dropout=0.3), folder)
    model = models.load_model(str(folder), FLOAT32, dropout=dropout).train()
    if not dropout:
        check_repeatable(model)
        return
    with pytest.raises(ModelError, match=r"learner\.dropout=true"):
        check_repeatable(model)


def test_what_is_random_in_training_without_being_called_dropout_is_refused(tiny_model: Path) -> None:
    model: Any = models.load_model(str(tiny_model), FLOAT32)
    model.model.layers[0].mlp.register_forward_hook(
        lambda module, _, out: out * (1 + 0.1 * torch.randn_like(out)) if module.training else out
    )
    with pytest.raises(ModelError, match="its hidden states differ between train and eval mode"):
        check_repeatable(model)


REFORMER = {"attention_head_size": 32, "num_attention_heads": 2, "attn_layers": ["lsh"], "axial_pos_embds": False}


@pytest.mark.parametrize("dropout", [False, True])
@pytest.mark.parametrize(
    "config",
    [
        # Draws who sees whom, wherever a row is longer than some parts.
        hf.ReformerConfig(vocab_size=512, hidden_size=64, is_decoder=True, **REFORMER),
        # Divides its weights when it is used.
        hf.RwkvConfig(vocab_size=512, hidden_size=64, num_hidden_layers=2, rescale_every=1),
    ],
    ids=["reformer", "rwkv"],
)
def test_a_model_whose_passes_are_random_or_change_it_is_refused_with_dropout_too(
    config: Any, dropout: bool, folder: Path
) -> None:
    with pytest.raises(ModelError, match="its passes are random or change its weights"):
        models.load_model(str(saved(config, folder)), FLOAT32, dropout=dropout)


def test_a_jitter_that_routes_tokens_in_use_is_kept(folder: Path) -> None:
    shape = {key: value for key, value in SHAPE.items() if key != "head_dim"}
    saved(hf.PhimoeConfig(**shape, num_local_experts=4, router_jitter_noise=0.2), folder)
    ids = torch.arange(40)[None]
    model: Any = models.load_model(str(folder), FLOAT32)
    with torch.no_grad():
        own = hf.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)(ids).logits
        assert torch.allclose(model(ids).logits, own, atol=1e-4)
    with pytest.raises(ModelError, match=r"learner\.dropout=true"):
        check_repeatable(model)


def test_a_model_whose_tokens_see_those_that_follow_is_refused(folder: Path) -> None:
    saved(hf.Gemma3TextConfig(**SHAPE, query_pre_attn_scalar=32, use_bidirectional_attention=True), folder)
    with pytest.raises(ModelError, match="its tokens see those that follow"):
        models.load_model(str(folder), FLOAT32)


def test_layers_that_cannot_be_checkpointed_are_refused_by_the_key(folder: Path) -> None:
    model = models.empty_model(
        str(saved(hf.CTRLConfig(n_embd=32, n_layer=1, n_head=2, vocab_size=512), folder)), FLOAT32
    )
    with pytest.raises(ModelError, match=r"^learner\.gradient_checkpointing=true: CTRLLMHeadModel does not support"):
        checkpoint_layers(model)


def test_a_model_that_cannot_compute_is_refused_in_one_line(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise AssertionError("no such shape\nmore")

    monkeypatch.setattr("transformers.LlamaModel.forward", fail)
    with pytest.raises(ModelError, match=r"^model\.path=.*: its forward pass failed \(no such shape\)$"):
        models.load_model(str(folder), FLOAT32)
