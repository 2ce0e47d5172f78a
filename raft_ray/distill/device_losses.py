"""Compares the losses and their gradients on a device with those on the CPU."""

import torch

from raft_ray.distill.losses import sft_loss, topk_kl_from_hidden

ALLOWED = {"float32": 1e-5, "bfloat16": 1e-2}
"""Largest relative difference of a loss, and of its gradient's norm."""
KEPT = 512


def compare_losses(device: torch.device, vocabulary: int) -> dict[str, dict[str, float]]:
    """The largest relative difference of each loss, and of its gradient, between the CPU and the device."""
    seeded = torch.Generator().manual_seed(0)
    count, width, kept = 64, 256, min(KEPT, vocabulary)
    hidden = torch.randn(count, width, generator=seeded)
    head = torch.randn(vocabulary, width, generator=seeded) / width**0.5
    labels = torch.randint(vocabulary, (count,), generator=seeded)
    ids = torch.stack([torch.randperm(vocabulary, generator=seeded)[:kept] for _ in range(count)])
    logprobs = torch.randn(count, kept, generator=seeded).log_softmax(-1)
    weight = torch.full((count,), 1 / count)
    found: dict[str, dict[str, float]] = {}
    for dtype, allowed in ALLOWED.items():
        found[dtype] = {"allowed": allowed}
        for name in ("sft", "kl"):
            results = []
            for place in (torch.device("cpu"), device):
                state = hidden.to(place, getattr(torch, dtype)).detach().clone().requires_grad_()
                rows = head.to(place, getattr(torch, dtype))
                if name == "sft":
                    loss = sft_loss(state, rows, labels.to(place), weight.to(place))
                else:
                    loss = topk_kl_from_hidden(
                        state, rows, ids.to(place), logprobs.to(place), weight.to(place), temperature=1.5
                    )
                loss.backward()
                assert state.grad is not None
                results.append((loss.detach().cpu(), state.grad.float().cpu()))
            (ours, grad), (theirs, other) = results
            found[dtype][name] = float((ours - theirs).abs() / ours.abs())
            found[dtype][f"{name}_gradient"] = float((grad - other).norm() / grad.norm())
    return found


def wrong_losses(differences: dict[str, dict[str, float]]) -> list[str]:
    """Returns a message for each loss or gradient that differs between CPU and device by more than rounding."""
    return [
        f"{dtype} {name}: {value:.2g}"
        for dtype, values in differences.items()
        for name, value in values.items()
        if not value <= values["allowed"]
    ]
