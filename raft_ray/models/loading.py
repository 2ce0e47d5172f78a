"""Resolves a model's name (`raft_ray.models.locations`) to a folder, checks it, and loads from it what a run needs.

All functions take such names. Torch and transformers are imported inside the functions.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.config import Config, LoraBase, LoraConfig, ModelConfig
from raft_ray.errors import ModelError, first_line
from raft_ray.models import adapters, load_checks, locations, rope
from raft_ray.models.adapter_folder import read_settings
from raft_ray.models.architectures import READ_ONCE, auto_class, longest_sequence, stray_window, trained_part
from raft_ray.models.builtin import MERGED, cached
from raft_ray.models.chat import Chat
from raft_ray.models.library_notices import hide_notices
from raft_ray.models.load_checks import model_error
from raft_ray.models.locations import FILES
from raft_ray.models.template_defaults import with_date, with_thinking
from raft_ray.models.weight_files import as_stored, finish_weights, passed_over, settle_tie, stored_dtype, weight_files
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.json_files import read_json
from raft_ray.system.hub import fetch
from raft_ray.system.timeline import timed

if TYPE_CHECKING:
    import torch
    from transformers import PreTrainedModel, PreTrainedTokenizerBase


def resolve(name: str, config: ModelConfig | None = None) -> str:
    """Resolves a model name to a local folder, or returns a hub name unchanged.

    Built-in models and bases merged with an adapter are created in this node's cache if they are missing. This is safe
    across processes.

    Args:
        config: the trust settings for loading a base to merge.

    Raises:
        ModelError: if there is no such model, or the adapter does not fit.
    """
    base, adapter = locations.split(name)
    if adapter is None:
        return locations.base_folder(base)
    config = config or ModelConfig()
    original = weights_folder(base, config)
    # The cache key includes the rounding method, so that no node reuses a model merged in another way.
    made_of = f"{locations.model_identity(locations.adapted(original, adapter))}, dithered"
    name = MERGED + text_hash(made_of)[:16]
    return cached(name, partial(write_merged, original, adapter, config))


def weights_folder(name: str, config: ModelConfig, told: Callable[[int, int], None] = lambda *_: None) -> str:
    """Returns the local folder with the weights of `name`, like `resolve`, but downloads a hub model.

    Args:
        told: a progress callback, called with the downloaded and the total bytes.
    """
    return _local_folder(resolve(name, config), [*FILES, ".safetensors", *[".bin"] * config.allow_pickle], told)


def _local_folder(name: str, endings: Iterable[str] = FILES, told: Callable[[int, int], None] = lambda *_: None) -> str:
    """Returns a local folder for `name`. For a hub name it downloads the files with `endings`, by default no
    weights."""
    if os.path.isdir(name):
        return name
    from huggingface_hub import constants

    try:
        return fetch(name, endings, told)
    except Exception as error:  # The hub's client, and the HTTP library beneath it, raise anything.
        why, fix = first_line(error), "check the name on the hub; a gated or private model wants `hf auth login`"
        if constants.HF_HUB_OFFLINE:  # The client blames that variable, also where `ask_hub` has set it.
            why = "not in the cache, and the hub does not answer or HF_HUB_OFFLINE is set"
            fix = "check the connection, or name a folder with the model"
        raise model_error(name, f"cannot be fetched ({why}); {fix}") from error


def adapted_model(folder: str, adapter: str, config: ModelConfig) -> Any:
    """Loads a model in its stored precision and adds an adapter for merging, without a forward pass.

    Raises:
        ModelError: if either cannot be loaded.
    """
    model = _from_checkpoint(folder, config, dtype="auto")
    adapters.load_adapter(model, adapter, allow_pickle=config.allow_pickle)
    return model


def write_merged(original: str, adapter: str, config: ModelConfig, folder: Path) -> None:
    """Merges `adapter` into the model in `original`, and saves it in its stored precision to a new `folder`.

    The original's other files are copied, but the adapter's tokenizer is used if it has one.

    Raises:
        ModelError: as `resolve` does.
    """
    from huggingface_hub import save_torch_state_dict

    model = adapted_model(original, adapter, config)
    state = dict(adapters.persistent_buffers(model))
    for name, parameter, layer in adapters.base_parameters(model):
        if layer:  # Merge in place, since a second copy of the model may not fit in memory.
            parameter.data = adapters.merged(layer, parameter.dtype)
        state[name] = parameter.detach()
    folder.mkdir(parents=True)
    save_torch_state_dict(checkpoint_tensors(original, config, state), folder, max_shard_size="5GB")
    finish_weights(folder)
    tokenizer = locations.tokenizer_files(adapter) or locations.tokenizer_files(original)
    locations.copy_files([*locations.other_files(original), *tokenizer], folder)


def load_tokenizer(folder: str, config: ModelConfig, *, date: str | None = None) -> PreTrainedTokenizerBase:
    """Loads a model's tokenizer, with the chat template's reasoning mode defaulting to `model.thinking`.

    Args:
        date: the day that the template always prints, as YYYY-MM-DD. With None it asks its caller for the date.

    Raises:
        ModelError: if the tokenizer cannot be loaded.
    """
    from transformers import AutoTokenizer, PreTrainedTokenizerFast
    from transformers.utils import is_mistral_common_available

    load_config(folder, config)  # which checks what else is there
    files = _local_folder(folder := locations.tokenizer_folder(folder))
    load_checks.check_own_tokenizer(folder, Path(files), config)
    with _as_model_error(
        folder, "no tokenizer could be loaded", "; save the whole tokenizer there with save_pretrained"
    ):
        # Otherwise transformers picks Mistral's own tokenizer, which has no chat template and splits differently.
        mistrals = Path(files, "tekken.json").is_file() and is_mistral_common_available()
        beside = {"fix_mistral_regex": True} if mistrals else {}
        tokenizer = AutoTokenizer.from_pretrained(files, trust_remote_code=config.trust_remote_code, **beside)
        # DeepSeek's byte-level models wrongly name Llama's tokenizer class.
        if not load_checks.keeps_spaces(tokenizer):
            tokenizer = PreTrainedTokenizerFast.from_pretrained(files)
    if not tokenizer.chat_template and (own := Path(files, "chat_template.json")).is_file():  # a processor's
        tokenizer.chat_template = read_json(own, key="model.path", raises=ModelError).get("chat_template")

    def with_defaults(template: str) -> str:
        return with_date(with_thinking(template, config.thinking), date)

    if isinstance(templates := tokenizer.chat_template, dict):
        tokenizer.chat_template = {name: with_defaults(text) for name, text in templates.items()}
    elif templates:
        tokenizer.chat_template = with_defaults(templates)
    return tokenizer


def load_chat(folder: str, config: ModelConfig) -> Chat:
    """Loads a model's tokenizer, chat template and stop tokens as a `Chat`, which converts messages to token ids.

    Raises `ModelError` if any of them is unusable.
    """
    text = load_config(folder, config).get_text_config()
    generation = Path(_local_folder(locations.base_folder(folder)), "generation_config.json")
    eos = read_json(generation).get("eos_token_id") if generation.is_file() else text.eos_token_id
    stops = eos if isinstance(eos, list) else [] if eos is None else [eos]
    if not all(isinstance(stop, int) and stop < text.vocab_size for stop in stops):
        fix = f"name one or more of the model's {text.vocab_size} tokens"
        raise model_error(
            locations.base_folder(folder), f"eos_token_id of its generation_config.json is {eos!r}; {fix}"
        )
    files = Path(_local_folder(locations.tokenizer_folder(folder)))
    tokenizer = _shared_tokenizer(
        folder, config.thinking, config.trust_remote_code, config.allow_pickle, _stamps(files)
    )
    where = f"model.path={locations.tokenizer_folder(folder)}"
    return Chat(tokenizer, size=text.vocab_size, stops=stops, thinking=config.thinking, date=config.date, where=where)


def _stamps(folder: Path) -> Hashable:
    """Returns a value that changes whenever a file in `folder` does."""
    return tuple(sorted((str(file), file.stat().st_ctime_ns) for file in folder.absolute().iterdir() if file.exists()))


@lru_cache(maxsize=2)
def _shared_tokenizer(
    folder: str, thinking: bool, trust_remote_code: bool, allow_pickle: bool, stamps: Hashable
) -> PreTrainedTokenizerBase:
    """Loads a tokenizer once while the `stamps` of its files stay the same. A large one takes most of a second."""
    config = ModelConfig(thinking=thinking, trust_remote_code=trust_remote_code, allow_pickle=allow_pickle)
    return load_tokenizer(folder, config)


def load_model(
    folder: str,
    config: ModelConfig,
    dtype: torch.dtype | None = None,
    *,
    dropout: bool | None = None,
    base: LoraBase = LoraBase.full,
    checked: bool = True,
    frozen_on_cpu: bool = False,
    devices: Sequence[torch.device] = (),
) -> PreTrainedModel:
    """Loads a causal language model, by default on the CPU, and verifies that it computes what the run assumes.

    Every tensor comes from the checkpoint, all rows use the rotary factors of `model.context`, attention omits nothing,
    and `Head` reproduces the logits. Only safetensors are read, unless `model.allow_pickle` is set.

    Args:
        dtype: defaults to `model.dtype`.
        dropout: for a model that is trained, whether to keep its config's dropout. All else must be deterministic.
        base: the quantisation of linear layers. Quantised layers go to the GPU, if there is one.
        checked: if false, the caller must call `check_model`.
        frozen_on_cpu: the weights are never trained and stay on the CPU. Those of a large float32 model then keep the
            precision of their files (`raft_ray.models.half_storage`).
        devices: the model moves to these before its first forward pass (`raft_ray.models.devices`).

    Raises:
        ModelError: if loading or a check fails.
    """
    import torch

    from raft_ray.models import half_storage, quantised
    from raft_ray.models.devices import place_model

    dtype = dtype if dtype is not None else getattr(torch, config.dtype.value)
    # cuDNN's attention plans anew for every shape, and most batches have a new one.
    torch.backends.cuda.enable_cudnn_sdp(False)
    arguments = {"dtype": dtype, **quantised.loading_arguments(base, dtype)}
    if (
        frozen_on_cpu
        and dtype is torch.float32
        and half_storage.is_large(load_config(folder, config).get_text_config())
    ):
        arguments["dtype"] = _dtype_of_files(folder, config) or dtype
    with timed("opens the model's files"):
        model = _from_checkpoint(resolve(folder, config), config, dropout=bool(dropout), **arguments)
    if arguments["dtype"] is not dtype:
        half_storage.compute_in_float32(model)
    quantised.settle_layers(model, dtype)
    quantised.check_reads(model)
    if devices:
        with timed("moves the model to its device"):
            place_model(model, devices)
    with timed("runs the model's first pass"), _as_model_error(folder, "its forward pass failed"):
        load_checks.settle_attention(model)
    if checked:
        check_model(model, folder, dropout)
    return model


def mapped_model(folder: str, config: ModelConfig) -> Any:
    """Loads a model in the precision of its files, so that its tensors are mapped from them and take no memory of their
    own. It is not checked, and serves only as a source of weights. Raises `ModelError`."""
    return _from_checkpoint(resolve(folder, config), config, dtype=_dtype_of_files(folder, config) or "auto")


def _dtype_of_files(folder: str, config: ModelConfig) -> torch.dtype | None:
    try:
        return stored_dtype(weights_folder(folder, config))
    except ModelError:  # Loading names the key and the fix.
        return None


@timed("checks the model")
def check_model(model: Any, folder: str, dropout: bool | None = None) -> None:
    """Runs test forward passes on the model's device to check that it is causal and `Head` reproduces its logits.

    Unless `dropout` is None, the passes must also be deterministic, apart from dropout if it is True. The random state
    is left as it was. Raises `ModelError` if a check fails.
    """
    import torch

    from raft_ray.models.head import check_head

    gpus = [model.device] if model.device.type == "cuda" else []
    with _as_model_error(folder, "its forward pass failed"), torch.random.fork_rng(gpus):
        check_head(model)
        load_checks.check_causal(model)
        if dropout is not None:
            load_checks.check_repeatable(model, dropout)


def load_frozen(folder: str, config: ModelConfig, num_gpus: float, *, trees: bool = False) -> Any:
    """Loads and checks a model for inference only, on this process's `num_gpus` GPUs, or on the CPU if that is 0.

    Args:
        trees: let a model on a single device read prefix trees, if that is exact.

    Raises:
        ModelError: as `load_model` does.
    """
    from raft_ray.models.devices import role_devices

    devices = role_devices(num_gpus)
    model: Any = load_model(folder, config, checked=not num_gpus, frozen_on_cpu=not num_gpus, devices=devices)
    model.eval().requires_grad_(False)
    if trees and len(devices) == 1:
        try_prefix_trees(model, on_gpu=num_gpus > 0)
    if num_gpus:
        try:
            check_model(model, folder)
        except ModelError:  # A GPU's kernels may add up in another order each time, so the CPU has the last word.
            load_model(folder, config, frozen_on_cpu=True)
    return model


@timed("tries prefix trees")
def try_prefix_trees(model: Any, *, on_gpu: bool) -> bool:
    """Lets a model read prefix trees if a trial shows that they are exact, and returns whether it does.

    Args:
        on_gpu: the model is on a GPU, or will run on one.
    """
    from raft_ray.models.prefix_tree import enable_prefix_trees

    is_enabled, device = enable_prefix_trees(model, on_gpu=on_gpu), model.device
    can_move = device.type != "cpu" and not getattr(model, "is_quantized", False)
    if not is_enabled and can_move and adapters.packs_experts(model):
        # How a GPU rounds an expert's product can depend on the number of its tokens, which fails the trial.
        is_enabled = enable_prefix_trees(model.cpu(), on_gpu=True)
        model.to(device)
    return is_enabled


def empty_model(folder: str, config: ModelConfig, dtype: torch.dtype | None = None) -> Any:
    """The causal model of a folder's or hub name's config.json on the meta device, in `dtype` (default: `model.dtype`):
    shapes without values. No weights are read, nor need there be any. Raises `ModelError`."""
    import torch
    from transformers import AutoConfig
    from transformers.initialization import meta_device_safe_creation_ops

    hide_notices()
    folder, trust = locations.base_folder(folder), config.trust_remote_code
    dtype = dtype if dtype is not None else getattr(torch, config.dtype.value)
    with _as_model_error(folder, "no model could be made of its config"):
        settings = settle_tie(
            AutoConfig.from_pretrained(files := _local_folder(folder), trust_remote_code=trust), files
        )
        rope.freeze(settings, config.context)
        with torch.device("meta"), meta_device_safe_creation_ops():
            return auto_class(settings).from_config(settings, dtype=dtype, trust_remote_code=trust)


def declared_dtype(folder: str) -> torch.dtype | None:
    """Returns the dtype in which a model's config.json says that its weights are stored. Raises `ModelError`."""
    import torch

    stored = read_json(Path(_local_folder(locations.base_folder(folder)), "config.json"), raises=ModelError)
    dtype = getattr(torch, str(stored.get("dtype") or stored.get("torch_dtype")), None)
    return dtype if isinstance(dtype, torch.dtype) else None


def check_weights(name: str, config: ModelConfig) -> None:
    """Refuse a model in a local folder whose tensors are not those of its architecture, and adapters that do not fit
    it; reads names and shapes, not the tensors. Of a hub name only the config is read, which tells quantised weights.
    Raises `ModelError`."""
    if not os.path.isdir(folder := locations.base_folder(name)):
        load_checks.check_unquantised(folder, load_config(folder, config).to_dict())
        return
    model = _from_checkpoint(folder, config, device_map="meta")
    base, adapter = locations.split(name)
    if adapter is not None:
        adapters.load_adapter(model, adapter, allow_pickle=config.allow_pickle)
        locations.other_base(name)
        if locations.split(base)[1] is not None:
            check_weights(base, config)


def check_adapter(name: str, config: Config) -> str | None:
    """Checks `learner.lora` against the model, and returns a notice about the adapter, if there is one.

    Raises:
        ModelError: if it names layers that the model lacks or whose adapters engines cannot swap, or contradicts the
            adapter whose training continues.
    """
    adapter, lora = locations.split(name)[1], config.learner.lora
    if config.plan.trains_on_quantised:
        from raft_ray.models.quantised import check_quantisable

        check_quantisable(empty_model(name, config.model), lora.base)
    if lora.rank and adapter is not None:
        settings = read_settings(adapter)
        adapters.agree(settings, lora, adapter)
        for unfit, message in (
            (
                settings.use_dora and config.learner.zero_stage == 3,
                "use_dora=true takes norms of whole weights, which ranks at learner.zero_stage=3 do not have; set "
                "learner.zero_stage=2, or learner.lora.rank=0",
            ),
            (
                settings.use_dora and config.plan.trains_on_quantised,
                f"use_dora=true takes norms of its base, which learner.lora.base={lora.base} rounds; set "
                "learner.lora.base=full",
            ),
            (
                config.plan.learners_score,
                "it belongs to the original model, which learners do not have apart from what they train "
                "(teacher.place=learner); set teacher.place=own",
            ),
            (config.distill.damping.rank > 0, "only a new adapter can be damped; set distill.damping.rank=0"),
            (config.plan.swaps_adapters, "engines swap new adapters alone (sync.adapter=hot); set sync.adapter=merged"),
        ):
            if unfit:
                raise ModelError(f"model.adapter={adapter}: {message}")
        return f"the adapter {adapter} trains on: {adapters.lora_fields(settings)}"
    if config.plan.swaps_adapters:
        swapped_layers(name, config.model, lora, on_gpu=config.rollout.num_gpus > 0)
    elif lora.rank:
        adapters.target_modules(empty_model(name, config.model), lora.target_modules)
    if lora.rank and trained_part(whole := load_config(name, config.model)) is not whole:
        return (
            f"learner.lora.rank={lora.rank}: adapter/ will fit the text part of {whole.model_type} alone "
            "(AutoModelForCausalLM); `vllm serve --lora-modules` would pass it over, so serve model/"
        )
    return None


def swapped_layers(folder: str, config: ModelConfig, lora: LoraConfig, *, on_gpu: bool) -> list[str]:
    """Returns the LoRA target names, such as `q_proj`, for hot-swapping adapters into a running vLLM engine.

    Raises `ModelError` if vLLM cannot serve adapters for this model, as for a mixture of experts on the CPU.
    """
    model = empty_model(folder, config)
    if adapters.packs_experts(model) and not on_gpu:
        raise ModelError(
            f"sync.adapter=hot: {type(model).__name__} has experts, which vLLM on the CPU does not compute beside "
            "adapters; set sync.adapter=merged"
        )
    ends, _ = adapters.target_modules(model, lora.target_modules)
    return sorted({end.rpartition(".")[2] for end in ends})


def check_trainable(folder: str, config: ModelConfig, *, engines: bool = False) -> None:
    """Raises `ModelError` if the weights are quantised or, with `engines`, if vLLM cannot update this architecture."""
    settings = load_config(folder, config)
    load_checks.check_unquantised(folder, settings.to_dict())
    kind = settings.get_text_config().model_type
    if engines and kind in READ_ONCE:
        raise model_error(
            folder,
            f"vLLM reads the experts of {kind} once and takes up no later weights, which rollouts need; train it with "
            "distill.method=sft or sdft",
        )


def checkpoint_tensors(
    folder: str, config: ModelConfig, state: dict[str, torch.Tensor], *, with_others: bool = True
) -> dict[str, torch.Tensor]:
    """Converts a model's tensors back to the names and layout of its architecture's checkpoints.

    This undoes the conversions that transformers applies on loading, such as packing a layer's experts into one tensor.

    Args:
        folder: the original model.
        state: the parameters and persistent buffers, by their names in the model.
        with_others: also include, unchanged, the original checkpoint's tensors that transformers ignores.
    """
    from transformers.core_model_loading import revert_weight_conversion

    files = weights_folder(folder := locations.base_folder(folder), config)
    model = _stored_layout(folder, config.context, config.trust_remote_code, config.allow_pickle, _stamps(Path(files)))
    others = passed_over(files, model) if with_others else {}
    stored = as_stored(files, model.config.get_text_config(), revert_weight_conversion(model, state))
    # Copies of parts: safetensors wants memory of its own for each tensor.
    return others | {
        name: tensor if tensor.untyped_storage().nbytes() == tensor.nbytes else tensor.clone()
        for name, tensor in stored.items()
    }


@lru_cache(maxsize=1)
def _stored_layout(
    folder: str, context: int | None, trust_remote_code: bool, allow_pickle: bool, stamps: Hashable
) -> Any:
    """Loads a checkpoint on the meta device, since the architecture alone does not determine its stored layout.

    An export asks once for each of its files, and gets the same model while the `stamps` of the folder stay the same.
    """
    config = ModelConfig(context=context, trust_remote_code=trust_remote_code, allow_pickle=allow_pickle)
    return _from_checkpoint(folder, config, device_map="meta")


def model_context(folder: str, config: ModelConfig) -> int:
    """Longest prompt + response in tokens: `model.context`, or the limit that the model's own config states. Where
    rotary factors depend on the length (`raft_ray.models.rope`), the limit is the length that the short ones hold for;
    a longer context is to be asked for. Raises `ModelError`."""
    settings = load_config(folder, config)
    text = settings.get_text_config()
    limit, window = longest_sequence(text), stray_window(text)
    if config.context is None:
        if limit is None:
            raise model_error(folder, "its config states no longest sequence; set model.context")
        return min(limit, rope.original_length(text) or limit, window or limit)
    if limit is not None and config.context > limit:
        raise ModelError(f"model.context={config.context}: {folder} reads at most {limit} tokens")
    if window and config.context > window:
        raise ModelError(
            f"model.context={config.context}: {folder} has sliding_window={window}, which vLLM heeds and transformers' "
            f"{text.model_type} does not; set model.context={window}, or remove that key from its config.json"
        )
    rope.freeze(settings, config.context)
    return config.context


def stretched_context(model: ModelConfig) -> int | None:
    """Returns `model.context` if it makes the model use its position scaling for long sequences, and otherwise None.

    Only some models have such scaling. They switch to other rotary embedding factors above their original length.
    """
    if model.context is None:
        return None
    short = rope.original_length(load_config(locations.source(model), model).get_text_config())
    return model.context if short and model.context > short else None


def vocabulary_size(folder: str, config: ModelConfig) -> int:
    """Returns the `vocab_size` in a model's config, which is the number of logits per token."""
    return int(load_config(folder, config).get_text_config().vocab_size)


def vocabulary_difference(folder: str, original: str, config: ModelConfig, *, any_padding: bool = False) -> str | None:
    """Describes how two models' vocabularies conflict, or returns None if their token ids mean the same.

    One may have extra tokens, such as a padding token.

    Args:
        any_padding: the heads may have different sizes, as long as each has a row for every token that they share.

    Raises:
        ModelError: if a tokenizer or config cannot be loaded.
    """
    ours, theirs = (load_tokenizer(path, config).get_vocab() for path in (original, folder))
    own, other = (vocabulary_size(path, config) for path in (original, folder))
    both = ours.items() | theirs.items()
    are_alike = own == other or (
        any_padding and max(id for _, id in ours.items() & theirs.items() or both) < min(own, other)
    )
    if are_alike and (ours == theirs or len(both) == len(dict(both)) == len({id for _, id in both})):
        return None
    found, wanted = f"{len(theirs)} tokens, head {other}", f"{len(ours)} tokens, head {own}"
    return f"its vocabulary ({found}) is not that of model.path ({wanted})"


def _from_checkpoint(folder: str, config: ModelConfig, *, dropout: bool = False, **arguments: Any) -> Any:
    """Loads a model from its checkpoint. Raises `ModelError` if tensors are missing, unexpected or unreadable."""
    from transformers.utils.logging import disable_progress_bar, set_verbosity_error

    disable_progress_bar()  # drawn by every process of a run, over the run's own bars
    set_verbosity_error()  # what it says of keys is a table; `load_checks` has a line for them
    settings = rope.freeze(load_config(folder, config), config.context)
    load_checks.check_unquantised(folder, settings.to_dict())
    if not dropout:
        load_checks.remove_randomness(settings.get_text_config())
    # Given a hub name, transformers would follow an adapter to its base, and might read other files than vLLM.
    folder = weights_folder(folder, config)
    if not config.allow_pickle or any(Path(folder).glob("*.safetensors")):
        try:
            weight_files(folder)
        except ModelError as error:
            raise ModelError(f"model.path={error}") from error
    with _as_model_error(folder, "the model could not be loaded"), load_checks.exact_routing_biases():
        model, found = auto_class(settings).from_pretrained(
            folder,
            config=settings,
            trust_remote_code=config.trust_remote_code,
            use_safetensors=None if config.allow_pickle else True,
            output_loading_info=True,
            ignore_mismatched_sizes=True,  # they are refused below, by name
            **arguments,
        )
        load_checks.keep_untrained(model)
    load_checks.check_keys(folder, found)
    load_checks.check_ties(folder, model)
    return model


def load_config(folder: str, config: ModelConfig) -> Any:
    """Loads and validates the transformers config of a model folder or Hub name, as a new object at each call.

    For a multimodal model this is the whole config, not only its text part.
    """
    from transformers import AutoConfig

    hide_notices()
    files = _local_folder(folder := locations.base_folder(folder))
    load_checks.check_folder(folder, files, config)
    with _as_model_error(folder, "no model config could be loaded"):
        settings = AutoConfig.from_pretrained(files, trust_remote_code=config.trust_remote_code)
    if getattr(settings, "is_encoder_decoder", False):
        raise model_error(folder, f"{settings.model_type} is an encoder-decoder; name a causal language model")
    return settle_tie(settings, files)


@contextmanager
def _as_model_error(folder: str, what: str, fix: str = "") -> Iterator[None]:
    """Converts any exception in the block into a one-line `ModelError`.

    For a damaged or unfamiliar folder, transformers, safetensors and the model's own code may raise anything.
    """
    try:
        yield
    except ModelError:
        raise
    except Exception as error:
        raise model_error(folder, f"{what} ({first_line(error)}){fix}") from error
