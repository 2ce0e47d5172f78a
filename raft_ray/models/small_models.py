"""Decides where the small models compute: the NLI model, the reader and the sentence encoder.

A process that has no model of its own, such as the driver or a worker of stage 1, may have a single thread and no GPU.
While it uses a pool of engines, it therefore sends these models' work to a free engine's process:

    caller ── computed(work) ──> host ──> EnginePool ──> EngineActor: work()

Without a host, or while no engine has started, the caller computes by itself.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import batched
from typing import Any

CALL_ITEMS = 256
"""The most items of one call, which keeps it within an engine's time limit."""
GPU_SPARE_BYTES = 2**30
"""A model goes to a GPU only if that leaves this much memory free for its activations."""

type Host = Callable[[Callable[[], list[Any]]], list[Any] | None]
"""Returns the result of a function from another process, or None if it has no process to offer."""

_host: ContextVar[Host | None] = ContextVar("host")
_owns_gpu = False


@contextmanager
def hosted_by(host: Host | None) -> Iterator[None]:
    """Sends the small models' work to `host` during the block."""
    with _host.set(host):
        yield


def computed[Item, Result](work: Callable[[Sequence[Item]], list[Result]], items: Sequence[Item]) -> list[Result]:
    """Returns the result of `work` for each item. `work` must be picklable, and must load its model by itself."""
    host = _host.get(None)
    results: list[Result] = []
    for some in batched(items, CALL_ITEMS, strict=False):
        call = partial(work, some)
        results += (host and host(call)) or call()
    return results


def share_gpu() -> None:
    """Lets small models use this process's GPU. Only a process whose engine has taken its memory may call this."""
    global _owns_gpu
    _owns_gpu = True


def placed(model: Any) -> Any:
    """Returns a loaded model in evaluation mode, on this process's GPU if it may use one that has room."""
    import torch

    size = sum(parameter.nbytes for parameter in model.parameters())
    if _owns_gpu and torch.cuda.is_available() and torch.cuda.mem_get_info()[0] >= size + GPU_SPARE_BYTES:
        model.cuda()
    return model.eval()


def forward(model: Any, inputs: Any) -> Any:
    """Returns the output of a `placed` model for a tokenizer's batch. If its GPU is full, it moves to the CPU."""
    import torch

    with torch.inference_mode():
        try:
            return model(**inputs.to(model.device))
        except torch.OutOfMemoryError:
            if model.device.type == "cpu":
                raise
    return forward(model.cpu(), inputs)
