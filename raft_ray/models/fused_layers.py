"""Replaces a model's RMS norms, gated MLPs and rotary embeddings with the Triton kernels of liger-kernel.

The kernels are chosen by what a module computes, so they serve architectures that liger-kernel does not list, such as
Granite 4. A replacement is used only after it has reproduced the module's own outputs and gradients. It is bound to the
module alone: liger-kernel's own patches change transformers' classes, and with them every model of the process.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from functools import partial
from types import FunctionType, MethodType
from typing import Any

import torch
from torch import Tensor, nn

from raft_ray.errors import first_line
from raft_ray.models.head import decoder_of

Forward = Callable[..., Any]

_ROTARY = "apply_rotary_pos_emb"
_TOLERANCE = 0.03
"""The largest relative difference from a module's own results. Rounding to bfloat16 makes about a fifth of it."""
_TRIAL_TOKENS = 24


def fuse_layers(model: Any, device: torch.device) -> set[str]:
    """Gives the model's decoder fused kernels wherever they compute the same. It must run on `device` from then on.

    Returns:
        The class names of the modules that were changed.

    Raises:
        Exception: whatever liger-kernel or Triton raises if it cannot run here. The model is then unchanged.
    """
    chosen: dict[tuple[type, str], Forward | None] = {}
    changes: list[tuple[nn.Module, Forward]] = []
    for module in decoder_of(model).modules():
        if "forward" in vars(module):
            continue
        # Modules of one class may differ in their activation.
        kind = type(module), " ".join(type(child).__name__ for child in module.children())
        if kind not in chosen:
            with torch.random.fork_rng([device] if device.type == "cuda" else []):
                chosen[kind] = _replacement(module, device, model.dtype)
        if forward := chosen[kind]:
            changes.append((module, forward))
    for module, forward in changes:
        module.forward = MethodType(forward, module)
    return {type(module).__name__ for module, _ in changes}


def try_fusing(model: Any, device: torch.device, notify: Callable[[str], None]) -> None:
    """Calls `fuse_layers`, and reports through `notify` if its kernels cannot run on this machine."""
    try:
        logging.info("fused kernels: %s", ", ".join(sorted(fuse_layers(model, device))) or "none")
    except Exception as error:  # Triton compiles at run time, and may lack a compiler or support for this GPU.
        logging.exception("liger-kernel has failed")
        notify(f"the steps use no fused kernels, since liger-kernel fails here ({first_line(error)})")


def _replacement(module: Any, device: torch.device, dtype: torch.dtype) -> Forward | None:
    """Returns a fused `forward` for the class of `module`, or None if there is none that computes the same."""
    own = type(module).forward
    if not isinstance(own, FunctionType):
        return None

    def drawn(*shape: int) -> Tensor:
        return torch.randn(shape, device=device, dtype=dtype)

    if _ROTARY in own.__code__.co_names and _ROTARY in own.__globals__:
        width = getattr(module, "head_dim", 0)
        heads = [drawn(1, _TRIAL_TOKENS, count, width).transpose(1, 2) for count in (4, 2)]
        angles = drawn(1, _TRIAL_TOKENS, width // 2).repeat(1, 1, 2)
        plain = own.__globals__[_ROTARY]
        fused = partial(_rotate, plain)
        rotations = (partial(each, cos=angles.cos(), sin=angles.sin()) for each in (plain, fused))
        return _with_global(own, _ROTARY, fused) if width and _agree(*rotations, inputs=heads) else None
    for forward, width in _candidates(module):
        trial = deepcopy(module).to(device).eval()
        if _agree(trial, MethodType(forward, trial), inputs=[drawn(1, _TRIAL_TOKENS, width)]):
            return forward
    return None


def _candidates(module: Any) -> Iterator[tuple[Forward, int]]:
    """Yields each fused `forward` that may fit `module`, with the width of the module's inputs."""
    code = type(module).forward.__code__
    if code.co_argcount != 2:
        return
    if type(module).__name__.endswith("RMSNorm") and isinstance(getattr(module, "weight", None), nn.Parameter):
        if module.weight.ndim == 1 and (hasattr(module, "variance_epsilon") or hasattr(module, "eps")):
            yield _norm, len(module.weight)
            yield _norm_with_offset, len(module.weight)
        return
    # Any further name, such as a clamp, could matter for inputs that a trial does not have.
    names = set(code.co_names)
    if names == {"gate_proj", "up_proj", "down_proj", "act_fn"}:
        forward, width = _separate_mlp, module.gate_proj.in_features
    elif names == {"gate_up_proj", "down_proj", "activation_fn", "chunk"}:
        forward, width = partial(_joined_mlp, "gate_up_proj", "down_proj"), module.gate_up_proj.in_features
    elif names == {"input_linear", "output_linear", "activation", "chunk"}:
        forward, width = partial(_joined_mlp, "input_linear", "output_linear"), module.input_linear.in_features
    else:
        return
    if gating := _gating(next(getattr(module, name) for name in names if name.startswith("act"))):
        yield partial(forward, gating=gating), width


def _gating(activation: Callable[[Tensor], Tensor]) -> Forward | None:
    """Returns the kernel that computes `activation(gate) * up`, if there is one."""
    from liger_kernel.ops import LigerGELUMulFunction, LigerSiLUMulFunction

    points = torch.linspace(-8, 8, 65)
    if torch.allclose(activation(points), nn.functional.silu(points), atol=1e-5):
        return LigerSiLUMulFunction.apply
    if torch.allclose(activation(points), nn.functional.gelu(points, approximate="tanh"), atol=1e-5):
        return LigerGELUMulFunction.apply
    return None


@torch.enable_grad()
def _agree(plain: Forward, fused: Forward, *, inputs: Sequence[Tensor]) -> bool:
    """Returns whether two functions have the same outputs and input gradients, up to rounding."""

    def results(function: Forward) -> list[Tensor]:
        leaves = [each.detach().requires_grad_() for each in inputs]
        outputs = function(*(each.clone() for each in leaves))  # The kernels work in place.
        outputs = [outputs] if isinstance(outputs, Tensor) else list(outputs)
        values = [each.detach().clone() for each in outputs]
        losses = [(each.float() * torch.arange(each.shape[-1], device=each.device).cos()).sum() for each in outputs]
        return [*values, *torch.autograd.grad(losses, leaves)]

    try:
        expected = results(plain)
    except TypeError, ValueError, RuntimeError:  # The model's own function takes other arguments than most do.
        return False
    return all(
        found.shape == wanted.shape
        and found.dtype == wanted.dtype
        and (found.float() - wanted.float()).norm() <= _TOLERANCE * wanted.float().norm()
        for found, wanted in zip(results(fused), expected, strict=True)
    )


def _with_global(function: FunctionType, name: str, value: Any) -> Forward:
    """Returns a copy of `function` that sees `value` under a name of its module."""
    scope = function.__globals__ | {name: value}
    copy = FunctionType(function.__code__, scope, function.__name__, function.__defaults__, function.__closure__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy


def _norm(module: Any, hidden: Tensor, offset: float = 0.0, casting: str = "llama") -> Any:
    from liger_kernel.ops import LigerRMSNormFunction

    epsilon = module.variance_epsilon if hasattr(module, "variance_epsilon") else module.eps
    # The backward pass must not work in place, since a residual connection may read the same gradient.
    return LigerRMSNormFunction.apply(hidden, module.weight, epsilon, offset, casting, False)


def _norm_with_offset(module: Any, hidden: Tensor) -> Any:
    """Computes Gemma's norm, which scales by `1 + weight` in float32."""
    return _norm(module, hidden, 1.0, "gemma")


def _separate_mlp(module: Any, hidden: Tensor, *, gating: Forward) -> Any:
    return module.down_proj(gating(module.gate_proj(hidden), module.up_proj(hidden)))


def _joined_mlp(first: str, last: str, module: Any, hidden: Tensor, *, gating: Forward) -> Any:
    """Computes an MLP whose layer `first` returns the gate and the values side by side."""
    return getattr(module, last)(gating(*getattr(module, first)(hidden).chunk(2, dim=-1)))


def _rotate(plain: Forward, query: Tensor, key: Tensor, cos: Tensor, sin: Tensor, *more: Any, **options: Any) -> Any:
    """Applies rotary embeddings to [B, heads, L, size] queries and keys. Other forms of the call go to `plain`."""
    from liger_kernel.ops import LigerRopeFunction

    is_usual = cos.ndim == 3 and cos.shape[-1] == query.shape[-1] == key.shape[-1] and cos.dtype == query.dtype
    if more or options or not is_usual:
        return plain(query, key, cos, sin, *more, **options)
    return LigerRopeFunction.apply(query, key, cos, sin)
