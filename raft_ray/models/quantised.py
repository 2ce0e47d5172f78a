"""Quantises an adapter's frozen base to 4 or 8 bits with bitsandbytes (QLoRA, arXiv 2305.14314).

`learner.lora.base` selects the format. Only the learner holds quantised weights. vLLM 0.32 cannot serve them, so it
receives the dequantised values.
"""

from contextlib import ExitStack
from functools import partial
from typing import Any

import torch

from raft_ray.config import LoraBase
from raft_ray.errors import ModelError, first_line
from raft_ray.models.head import probe

_BITS = {LoraBase.nf4: 4.127, LoraBase.int8: 8}
"""Storage bits per weight. NF4 adds one 8-bit scale per 64 weights; int8 has only one scale per row."""


def loading_arguments(base: LoraBase, dtype: torch.dtype) -> dict[str, Any]:
    """Returns the `from_pretrained` arguments that quantise a model on its final device, computing in `dtype`."""
    if base is LoraBase.full:
        return {}
    from transformers import BitsAndBytesConfig

    settings = BitsAndBytesConfig(
        load_in_4bit=base is LoraBase.nf4,
        load_in_8bit=base is LoraBase.int8,
        bnb_4bit_quant_type="nf4",
        bnb_4bit_use_double_quant=True,
        bnb_4bit_compute_dtype=dtype,
    )
    device = torch.cuda.current_device() if torch.cuda.is_available() else "cpu"
    return {"quantization_config": settings, "device_map": {"": device}}


def quantised_layers(model: Any) -> dict[int, Any]:
    """The layers of a model whose weights are quantised, by the `id` of the weight."""
    return {id(layer.weight): layer for layer in model.modules() if _is_quantised(layer)}


def settle_layers(model: Any, dtype: torch.dtype) -> None:
    """Makes quantised layers compute with exactly the weights that `dense` returns, in both train and eval mode.

    Args:
        dtype: the model's compute dtype.
    """
    for layer in quantised_layers(model).values():
        if type(layer.weight).__name__ == "Int8Params":
            layer.compute_dtype = dtype
            # bitsandbytes would also quantise the inputs, so vLLM would sample from a different model than is trained.
            layer.forward = partial(_Linear.apply, layer)
        else:
            # On some CPUs, the first eval pass would repack the weights, and training would then use the repacked ones.
            layer.support_avx512bf16_for_cpu = False


class _Linear(torch.autograd.Function):
    """A linear layer with int8 weights, `[..., in] -> [..., out]`, computed in the dtype of its inputs.

    The backward pass dequantises the weights again. Otherwise autograd would keep a full copy of every layer.
    """

    @staticmethod
    def forward(ctx: Any, layer: Any, inputs: torch.Tensor) -> torch.Tensor:
        ctx.layer = layer
        return torch.nn.functional.linear(inputs, dense(layer).to(inputs.dtype), layer.bias)

    @staticmethod
    def backward(ctx: Any, *gradients: torch.Tensor) -> tuple[None, torch.Tensor]:
        (gradient,) = gradients
        return None, gradient @ dense(ctx.layer).to(gradient.dtype)


def dense(layer: Any) -> torch.Tensor:
    """Returns a layer's dequantised weight, [out, in], or the weight itself if it is not quantised.

    The result has the layer's compute dtype, so that vLLM receives the values that the learner computes with.
    """
    weight: torch.Tensor = layer.weight.detach()
    if not _is_quantised(layer):
        return weight
    from bitsandbytes.functional import dequantize_4bit, int8_vectorwise_dequant

    if type(layer.weight).__name__ == "Params4bit":
        return dequantize_4bit(weight, layer.weight.quant_state)
    whole: torch.Tensor = int8_vectorwise_dequant(weight, layer.weight.SCB)
    return whole.to(layer.compute_dtype)


def saved_bytes(model: Any, base: LoraBase) -> int:
    """Returns the bytes saved by quantising the frozen weights of `model`, which has an adapter."""
    frozen = [layer.weight for layer in _quantisable(model) if not layer.weight.requires_grad]
    return round(sum(weight.nbytes - weight.numel() * _BITS[base] / 8 for weight in frozen))


def check_quantisable(model: Any, base: LoraBase) -> None:
    """Raises `ModelError` if `model`, before an adapter is added, has no layer that can be quantised."""
    if not _quantisable(model):
        raise ModelError(
            f"learner.lora.base={base}: {type(model).__name__} has no layers that bitsandbytes quantises; set "
            "learner.lora.base=full"
        )


def check_reads(model: Any) -> None:
    """Raises `ModelError` if the model's code reads quantised weights directly instead of calling their layers.

    It runs a forward pass in which each weight is hidden except during its own layer's call.
    """
    if not (weights := {layer: layer.weight for layer in quantised_layers(model).values()}):
        return

    def show(layer: Any, *_: Any) -> None:
        layer._parameters["weight"] = weights[layer]

    def hide(layer: Any, *_: Any) -> None:
        layer._parameters["weight"] = None

    with ExitStack() as after:
        after.callback(model.train, model.training)
        for layer in weights:
            after.callback(show, layer)
            after.enter_context(layer.register_forward_pre_hook(show))
            after.enter_context(layer.register_forward_hook(hide))
            hide(layer)
        try:
            probe(model.train())  # Train mode may use different kernels.
        except torch.OutOfMemoryError:
            raise
        except (AttributeError, TypeError, RuntimeError) as error:
            raise ModelError(
                f"learner.lora.base: {type(model).__name__} reads weights of its linear layers itself, which it cannot "
                f"where they are quantised ({first_line(error)}); set learner.lora.base=full"
            ) from error


def _quantisable(model: Any) -> list[Any]:
    """Returns the layers that transformers quantises: plain `nn.Linear` layers (no subclasses), except the head."""
    head = model.get_output_embeddings()
    return [layer for layer in model.modules() if type(layer) is torch.nn.Linear and layer is not head]


def _is_quantised(layer: Any) -> bool:
    return type(getattr(layer, "weight", None)).__name__ in ("Params4bit", "Int8Params")
