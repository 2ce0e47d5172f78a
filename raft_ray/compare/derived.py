"""Derives models from a fine-tuned model and its base, one tensor at a time, without training or data.

- FAPM, forgetting-aware pruning (arXiv 2509.08255), undoes most of a fine-tuning, and keeps the changes that matter
  most for what they cost in forgetting. Each parameter tensor is scored by itself, entry by entry, by the task vector
  `ΔW = W - W_base`:

      S = |ΔW| - mean(|W_base|) · |ΔW| / |W_base|

  The first term is how much was learned there, the second how large the change is beside the weight it changes. The
  share `1 - sparsity` of the entries with the highest S keeps its tuned value, the rest takes its base value back.
- WiSE-FT (arXiv 2109.01903) lies between the two: `θ = (1 - α) θ_base + α θ_tuned`.

It works on the states and safetensors folders of any architecture. Torch is imported inside the functions.
"""

from __future__ import annotations

import json
import shutil
from collections import defaultdict
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from raft_ray.errors import ConfigError, ModelError
from raft_ray.models.locations import copy_files
from raft_ray.models.rounding import Noise, dither
from raft_ray.models.weight_files import INDEX, finish_weights, matched_files
from raft_ray.runs import trained

if TYPE_CHECKING:
    from torch import Tensor

SPARSITY = 0.9
"""The paper's default: a tenth of the entries keeps its change."""


def fapm(
    base_state: Mapping[str, Tensor], tuned_state: Mapping[str, Tensor], sparsity: float = SPARSITY
) -> dict[str, Tensor]:
    """The tuned state with the share `sparsity` of every tensor's entries put back to the base.

    Of n entries exactly `round((1 - sparsity) · n)` keep the tuned value, bit for bit; among equal scores those that
    come first. Scores are taken in float32, or in float64 where the weights are. What the definition leaves open:

    - Biases and norms (one dimension) are scored as matrices of one row, so that `sparsity=1` undoes all change.
    - Embeddings and an untied head are matrices like any other; a tied head gets the same entries as the embeddings.
    - Where `W_base` is 0, any change is infinitely large beside the weight: S is -inf, and it is put back first. An
      entry that did not change scores 0, also there.
    - Tensors of integers are buffers, not weights: the tuned model's are kept.
    - Where the two have different precisions, the base is taken in the tuned model's.

    Raises `ModelError` where names or shapes differ or a weight is not finite, `ConfigError` for a sparsity outside 0
    to 1.

    Example:
        >>> import torch
        >>> base, tuned = torch.tensor([1.0, 3.0]), torch.tensor([2.0, 4.0])
        >>> fapm({"w": base}, {"w": tuned}, sparsity=0.5)  # The same change costs less beside a large weight.
        {'w': tensor([1., 4.])}
    """
    if base_state.keys() != tuned_state.keys():
        odd = sorted(base_state.keys() ^ tuned_state.keys())
        raise ModelError(f"FAPM: base and tuned model have different parameters, such as {odd[0]}")
    return {name: prune(base_state[name], tuned, name, sparsity=sparsity) for name, tuned in tuned_state.items()}


def prune(base: Tensor, tuned: Tensor, name: str = "tensor", *, sparsity: float = SPARSITY) -> Tensor:
    """Resets the share `sparsity` of a tuned tensor's elements to their base values (forgetting-aware pruning, FAPM).

    The result has the shape, dtype and device of `tuned`. `name` is used in errors.
    """
    import torch

    _check("FAPM", base, tuned, name, sparsity=sparsity)
    if not tuned.is_floating_point():
        return tuned.detach().clone()
    base = base.detach().to(tuned)
    precise = torch.promote_types(tuned.dtype, torch.float32)
    old = base.flatten().to(precise)
    change = (tuned.detach().flatten().to(precise) - old).abs_()
    # Not in place: without a change of dtype it is the caller's own tensor.
    old = old.abs()
    scores = change - old.mean(dtype=torch.float64).to(precise) * change / old
    scores.masked_fill_(change == 0, 0.0).masked_fill_((old == 0) & (change != 0), -torch.inf)
    kept = round((1 - sparsity) * scores.numel())
    if kept == 0:
        return base.clone()
    # Keep the scores above the kept-th highest, and fill the remaining places with ties.
    # (kthvalue takes twenty times as long.)
    threshold = scores.topk(kept, sorted=False).values.min()
    keep = scores > threshold
    equal = (scores == threshold).nonzero().squeeze(1)
    keep[equal[: kept - int(keep.sum())]] = True
    return torch.where(keep.view(tuned.shape), tuned.detach(), base)


def interpolate(base: Tensor, tuned: Tensor, name: str = "tensor", *, alpha: float) -> Tensor:
    """Returns `(1 - alpha) * base + alpha * tuned` (WiSE-FT), with the shape and dtype of `tuned`.

    It computes in float32 (float64 for such weights) and rounds without bias. An α of 0 or 1 gives the base or the
    tuned tensor bit for bit. Buffers and errors are handled as in `fapm`.
    """
    import torch

    _check("WiSE-FT", base, tuned, name, alpha=alpha)
    if alpha == 1 or not tuned.is_floating_point():
        return tuned.detach().clone()
    if alpha == 0:
        return base.detach().to(tuned, copy=True)
    precise = torch.promote_types(tuned.dtype, torch.float32)
    between = (1 - alpha) * base.detach().to(tuned).to(precise) + alpha * tuned.detach().to(precise)
    return dither(between, tuned.dtype, Noise.interpolating).to(tuned.dtype)


def derive_folder(
    base: str | Path, tuned: str | Path, out: str | Path, derive: Callable[[Tensor, Tensor, str], Tensor]
) -> None:
    """Writes a model to `out` whose tensors are `derive(base tensor, tuned tensor, name)`, sharded like `tuned`.

    Memory holds one output shard and one tensor of each model. `out` appears only when it is complete. A tied head that
    `tuned` stores beside its embeddings is omitted. Raises the errors of `derive`, and `ModelError` if a folder has no
    weights, the parameters differ, or `out` exists.
    """
    from safetensors import safe_open
    from safetensors.torch import save_file

    base, tuned, out = Path(base), Path(tuned), Path(out)
    if out.exists():
        raise ModelError(f"{out}: exists already; remove it, or name another folder for the model made there")
    base_files, tuned_files = matched_files(base, tuned)
    shards: defaultdict[str, list[str]] = defaultdict(list)
    for name, file in tuned_files.items():
        shards[file].append(name)
    part = out.with_name(f"{out.name}.part")
    shutil.rmtree(part, ignore_errors=True)
    # The tuned model's record of training and validation does not apply to the derived model.
    left_out = (".safetensors", INDEX, ".bin", ".pt", trained.FILE)
    copy_files((path for path in tuned.iterdir() if not path.name.endswith(left_out)), part)
    size = 0
    for file, names in shards.items():
        state = {}
        for name in names:
            with safe_open(base_files[name], framework="pt") as old, safe_open(file, framework="pt") as new:
                state[name] = derive(old.get_tensor(name), new.get_tensor(name), name)
        size += sum(tensor.nbytes for tensor in state.values())
        save_file(state, part / Path(file).name, metadata={"format": "pt"})
    if (tuned / INDEX).is_file():
        index = {
            "metadata": {"total_size": size},
            "weight_map": {name: Path(file).name for name, file in tuned_files.items()},
        }
        (part / INDEX).write_text(json.dumps(index, indent=2))
    finish_weights(part)
    part.rename(out)


def _check(method: str, base: Tensor, tuned: Tensor, name: str, **shares: float) -> None:
    """Checks that a base model's tensor and its fine-tuned version can be combined into the tensor of a new model.

    `method` (FAPM pruning or WiSE-FT interpolation) and the tensor's `name` appear in error messages. `shares` holds
    the method's setting by name: `sparsity` or `alpha`.

    Raises `ConfigError` if that setting is outside [0, 1], and `ModelError` if the tensors have different shapes,
    incompatible dtypes, or weights that are not finite.
    """
    for key, share in shares.items():
        if not 0 <= share <= 1:
            raise ConfigError(f"{method}: {key}={share}: must be between 0 and 1")
    alike = base.dtype == tuned.dtype or (base.is_floating_point() and tuned.is_floating_point())
    if base.shape != tuned.shape or not alike:
        raise ModelError(
            f"{method}: {name} is {tuple(tuned.shape)} {tuned.dtype} in the tuned model, "
            f"{tuple(base.shape)} {base.dtype} in the base"
        )
    if not (base.to(tuned).isfinite().all() and tuned.isfinite().all()):  # also in the tuned model's precision
        raise ModelError(f"{method}: {name} has weights that are not finite")
