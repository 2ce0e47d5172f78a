"""Logits and log-likelihoods are the model's own, whatever it does after its head and however long the context is."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from architectures.models import CONFIGS, make_model, write_model
from step_fixture import tiny_model
from transformers import (
    CONFIG_MAPPING,
    AutoConfig,
    AutoModelForCausalLM,
    CohereConfig,
    HyperCLOVAXConfig,
    LlamaConfig,
    Ministral3Config,
    Mistral3Config,
    PreTrainedModel,
)
from transformers.models.auto.modeling_auto import MODEL_FOR_CAUSAL_LM_MAPPING_NAMES

from raft_ray import models
from raft_ray.checks.notes import stretched_adapters
from raft_ray.config import Config, Dtype, ModelConfig
from raft_ray.errors import ModelError
from raft_ray.models import likelihood as module
from raft_ray.models import rope
from raft_ray.models.architectures import stray_window
from raft_ray.models.head import Head, Pair, _choose_kernels, check_head
from raft_ray.models.likelihood import Choices, choose, cut, log_likelihoods

SMALL = {"vocab_size": 61, "hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 1, "initializer_range": 0.5}
FACTORS = {
    "cohere": CohereConfig(**SMALL, num_attention_heads=2, logit_scale=0.25),
    "hyperclovax": HyperCLOVAXConfig(**SMALL, num_attention_heads=2, logits_scaling=0.25),
}


def made(name: str, dtype: torch.dtype = torch.float32) -> Any:
    if name not in FACTORS:
        return make_model(name).to(dtype)
    torch.manual_seed(0)
    return AutoModelForCausalLM.from_config(FACTORS[name]).eval().to(dtype)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
# Plain, multiplied, multiplied by what divides those of the next, capped, and with a bias.
@pytest.mark.parametrize("name", ["plain", "cohere", "hyperclovax", "granite", "gemma2", "phi"])
def test_logits_are_the_models_own(name: str, dtype: torch.dtype) -> None:
    model = made(name, dtype)
    check_head(model)
    ids = torch.arange(20)[None]
    with torch.no_grad():
        own = model(ids).logits[0].float()
        hidden = model.get_decoder()(ids).last_hidden_state[0]
        head = Head.of(model)
        assert torch.allclose(head.logits(hidden), own, rtol=0.02, atol=0.02 if dtype == torch.bfloat16 else 1e-5)
        assert head.in_float32().weight.dtype == torch.float32


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_logits_made_in_an_unknown_way_are_refused(dtype: torch.dtype, monkeypatch: pytest.MonkeyPatch) -> None:
    """A factor of an architecture that nobody has named, even a small one."""
    model = made("plain", dtype)
    forward = type(model).forward

    def scaled(self: Any, *args: object, **kwargs: object) -> Any:
        output = forward(self, *args, **kwargs)
        output.logits = 1.1 * output.logits
        return output

    monkeypatch.setattr(type(model), "forward", scaled)
    with pytest.raises(ModelError, match=r"LlamaForCausalLM: .* not known here \(they are 1\.1\d* times ours\)"):
        check_head(model)


def test_an_overflow_of_float16_is_not_taken_for_damage() -> None:
    model = made("plain").half()
    with torch.no_grad():
        model.model.norm.weight.fill_(6e4)
    with pytest.raises(ModelError, match=r"overflow float16; set model\.dtype=float32"):
        check_head(model)


def test_weights_that_are_no_numbers_are_refused_as_such() -> None:
    model = made("plain")
    with torch.no_grad():
        model.model.layers[0].mlp.down_proj.weight[0, 0] = float("nan")
    with pytest.raises(ModelError, match="its logits are not finite numbers; its weights are damaged"):
        check_head(model)


def test_an_architecture_that_names_itself_as_its_decoder_has_hidden_states() -> None:
    model = made("plain")
    model.get_decoder = lambda: model
    check_head(model)


@pytest.fixture(scope="module")
def model() -> PreTrainedModel:
    return tiny_model(0).eval()


def _by_definition(model: PreTrainedModel, context: list[int], continuation: list[int]) -> float:
    """One token at a time, softmax in float64."""
    total = 0.0
    for place, token in enumerate(continuation):
        with torch.no_grad():
            logits = model(torch.tensor([context + continuation[:place]])).logits[0, -1].double()
        total += float(logits.softmax(-1)[token].log())
    return total


PAIRS: list[Pair] = [
    ([1, 2, 3], [4]),
    ([1, 2, 3], [5]),
    ([1, 2, 3], [5, 6, 7]),
    ([1, 2, 3], [5, 6, 8]),
    # The same tokens, cut elsewhere.
    ([1, 2, 3, 5], [6, 7]),
    ([9], [9, 9, 9, 9, 9, 9]),
    ([1, 2, 3], [4]),
]


@pytest.mark.parametrize(("tokens", "chunk_size"), [(1, 1), (8, 3), (4096, 256)])
def test_they_equal_their_definition(model: PreTrainedModel, tokens: int, chunk_size: int) -> None:
    found = log_likelihoods(model, PAIRS, tokens=tokens, chunk_size=chunk_size)
    assert found == pytest.approx([_by_definition(model, *pair) for pair in PAIRS], abs=1e-4)


def test_continuations_of_one_token_share_a_pass(model: PreTrainedModel, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[Any] = []
    own = module.last_hidden
    monkeypatch.setattr(module, "last_hidden", lambda model, ids: seen.extend(ids) or own(model, ids))
    log_likelihoods(model, [([1, 2], [token]) for token in range(4)])
    assert len(seen) == 1


@pytest.mark.parametrize("name", [*CONFIGS, "gpt2"])
def test_a_prompt_cut_to_the_limit_and_its_neighbours_are_read_as_the_model_reads_each(name: str) -> None:
    """One token more has no learned position, or gives a whole batch the long rotary factors."""
    learned = AutoConfig.for_model("gpt2", vocab_size=200, n_positions=64, n_embd=32, n_layer=1, n_head=2)
    model = made(name) if name in CONFIGS else AutoModelForCausalLM.from_config(learned).eval()
    questions = [Choices(list(range(5, end)), [[7], [8, 9]], [1, 1]) for end in (100, 40)]
    for asked, chosen in zip(questions, choose(model, questions, limit=64), strict=True):
        for ids, found in zip(asked.continuations, chosen.logprobs, strict=True):
            read = torch.tensor([(asked.context + ids)[-65:-1]])
            logits = model(input_ids=read, use_cache=False).logits[0, -len(ids) :]
            assert found == pytest.approx(logits.log_softmax(-1)[range(len(ids)), ids].sum().item(), abs=1e-3)


@pytest.mark.parametrize(("kind", "context"), [("llama", 100), ("granite", 100), ("mistral", 512), ("qwen2", 512)])
def test_the_context_ends_at_a_window_that_the_architecture_does_not_have(
    kind: str, context: int, tmp_path: Path
) -> None:
    write_model("plain", tmp_path)
    AutoConfig.for_model(kind, max_position_embeddings=512, sliding_window=100).save_pretrained(tmp_path)
    assert models.model_context(str(tmp_path), ModelConfig()) == context
    with pytest.raises(ModelError, match="sliding_window=100" if context == 100 else "reads at most"):
        models.model_context(str(tmp_path), ModelConfig(context=context + 1))


def test_no_architectures_own_window_is_taken_for_a_stray_one() -> None:
    windowed = []
    for kind in MODEL_FOR_CAUSAL_LM_MAPPING_NAMES:
        if not CONFIG_MAPPING[kind].has_no_defaults_at_init:
            text = AutoConfig.for_model(kind).get_text_config()
            windowed += [text] if getattr(text, "sliding_window", None) else []
    assert len(windowed) > 20
    assert [text.model_type for text in windowed if stray_window(text)] == []


def test_the_most_likely_choice_and_the_most_likely_a_character(model: PreTrainedModel) -> None:
    context = [3, 1]
    ids = [[4], [5, 6, 7, 8, 9]]
    short, long = (_by_definition(model, context, one) for one in ids)
    assert short > long
    # Long enough that a character of the second is likelier.
    characters = [1, int(2 * long / short) + 1]
    (chosen,) = choose(model, [Choices(context, ids, characters)], limit=100)
    assert chosen.logprobs == pytest.approx([short, long], abs=1e-4)
    assert (chosen.by_sum, chosen.by_length) == (0, 1)


def test_equal_choices_are_decided_for_the_first(model: PreTrainedModel) -> None:
    (chosen,) = choose(model, [Choices([1], [[2], [2]], [1, 1])], limit=100)
    assert (chosen.by_sum, chosen.by_length) == (0, 0)


def test_a_long_context_loses_its_left(model: PreTrainedModel) -> None:
    long = Choices([1, 2, 3, 4, 5], [[6], [7, 8]], [1, 2])
    (chosen,) = choose(model, [long], limit=3)
    assert [choose(model, [long], limit=limit)[0].shortened for limit in (3, 5, 6)] == [True, True, False]
    expected = [_by_definition(model, [3, 4, 5], [6]), _by_definition(model, [4, 5], [7, 8])]
    assert chosen.logprobs == pytest.approx(expected, abs=1e-4)
    with pytest.raises(ValueError, match="4 tokens leaves no context within 3"):
        cut([1, 2], [1, 2, 3, 4], 3)


LIMITS = {"rope_theta": 1e4, "factor": 4.0, "original_max_position_embeddings": 32}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Short factors up to 64 tokens, and long ones up to 512."""
    return write_model("phi4mini", tmp_path)


def loaded(folder: Path, context: int | None) -> Any:
    return models.load_model(str(folder), ModelConfig(dtype=Dtype.float32, context=context)).eval()


@pytest.mark.parametrize("context", [None, 64, 65, 200])
def test_a_row_has_the_same_logits_alone_and_beside_a_longer_one(folder: Path, context: int | None) -> None:
    model = loaded(folder, context)
    longest = models.model_context(str(folder), ModelConfig(context=context))
    assert longest == (context or 64)
    short = torch.arange(10)
    beside = torch.arange(longest) % 61
    both = torch.stack([torch.cat([short, torch.zeros(longest - 10, dtype=torch.long)]), beside])
    with torch.no_grad():
        assert torch.allclose(model(both).logits[0, :10], model(short[None]).logits[0], atol=1e-4)


def test_above_the_original_length_the_long_factors_hold_for_every_row(folder: Path) -> None:
    short = torch.arange(10)[None]
    with torch.no_grad():
        alone, stretched = (loaded(folder, context)(short).logits for context in (64, 200))
        beside = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32).eval()
        padded = torch.nn.functional.pad(short, (0, 90))
        assert torch.allclose(stretched, beside(padded).logits[:, :10], atol=1e-4)
        assert not torch.allclose(alone, stretched, atol=0.1)


def test_a_context_that_dynamic_ntk_would_stretch_is_refused_with_the_number_to_set() -> None:
    config = LlamaConfig(max_position_embeddings=256, rope_parameters={"rope_type": "dynamic", **LIMITS})
    assert rope.original_length(config) == 32
    assert rope.freeze(config, 32) is config
    with pytest.raises(ModelError, match=r"model\.context=33: .* of type dynamic .* set model\.context=32"):
        rope.freeze(config, 33)


def test_factors_that_do_not_depend_on_length_leave_the_context_alone() -> None:
    config = LlamaConfig(rope_parameters={"rope_type": "linear", "rope_theta": 1e4, "factor": 8.0})
    assert rope.original_length(config) is None
    before = config.to_dict()
    assert rope.freeze(config, 200).to_dict() == before


def test_vllm_is_told_in_its_own_words_by_what_queries_grow_with_their_position() -> None:
    scaled = {"rope_type": "yarn", "rope_theta": 1e6, "factor": 16.0, "llama_4_scaling_beta": 0.1}
    text = Ministral3Config(rope_parameters={**scaled, "original_max_position_embeddings": 16384})
    seen = Mistral3Config(text_config=text)
    assert rope.freeze(seen, None).text_config.llama_4_scaling == {
        "beta": 0.1,
        "original_max_position_embeddings": 16384,
    }


def test_installed_gpu_kernels_get_the_tensors_of_gpus_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from transformers.integrations import use_kernel_func_from_hub_with_fallback
    from transformers.models.qwen3_next import modeling_qwen3_next as qwen

    folder, name = str(write_model("qwen3next", tmp_path)), "causal_conv1d_fn"
    monkeypatch.setitem(sys.modules, "causal_conv1d", SimpleNamespace(causal_conv1d_fn=lambda *_: "the GPU's"))
    monkeypatch.setattr(qwen, name, use_kernel_func_from_hub_with_fallback(name, "causal_conv1d")(getattr(qwen, name)))
    _choose_kernels(torch.device("cuda"))
    assert getattr(qwen, name)() == "the GPU's"
    model = models.load_model(folder, ModelConfig(dtype=Dtype.float32), dropout=False)
    assert log_likelihoods(model, PAIRS) == pytest.approx(log_likelihoods(made("qwen3next"), PAIRS), abs=1e-3)


@pytest.mark.parametrize(("context", "rank", "told"), [(65, 4, 1), (64, 4, 0), (None, 4, 0), (65, 0, 0)])
def test_an_adapter_that_needs_the_long_factors_is_told(
    context: int | None, rank: int, told: int, tmp_path: Path
) -> None:
    config = Config(model=ModelConfig(path=str(write_model("phi4mini", tmp_path)), context=context))
    config.learner.lora.rank = rank
    assert len(list(stretched_adapters([config]))) == told
