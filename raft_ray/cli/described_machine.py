"""The options with which `doctor` and `show-config` plan for another machine than this one."""

import re
from typing import Annotated

import typer

from raft_ray.errors import ConfigError
from raft_ray.system.machine import GIB, Machine

OLDER_GPUS = {"t4": 15.0}
"""The gigabytes of each GPU that is described by its name, because it lacks bfloat16."""
MAX_GPUS = 4096
MEMORY_PER_GPU_MEMORY = 2
"""The main memory that is assumed, as a multiple of the memory of all GPUs."""

GpusOption = Annotated[
    str | None,
    typer.Option("--gpus", metavar="COUNTxGB", help="Plan for these GPUs, such as 8x80, 1x24 or 1xT4."),
]
MemoryOption = Annotated[
    float | None,
    typer.Option("--memory", metavar="GB", help="Plan for this main memory; by default twice that of --gpus."),
]


def described_machine(gpus: str | None, memory: float | None) -> Machine | None:
    """Returns the machine that `--gpus` and `--memory` describe, or None if neither is given.

    CUDA reports a little less than a GPU's nominal size, and so does the result.

    Raises:
        ConfigError: if the description cannot be read.

    Example:
        >>> [round(size / GIB, 1) for size in described_machine("2x80", None).gpus]
        [79.2, 79.2]
    """
    if memory is not None and not 1 <= memory <= 1e6:
        raise ConfigError(f"--memory {memory:g}: takes the main memory in gigabytes, such as 64")
    if gpus is None:
        return None if memory is None else Machine(round(memory * GIB))
    found = re.fullmatch(r"(?:(\d{1,4})\s*[x×]\s*)?(?:(t4)|(\d{1,4}(?:\.\d+)?)\s*(?:gi?b?)?)", gpus.strip().lower())
    count = int(found[1] or 1) if found else 0
    size = (OLDER_GPUS.get(found[2]) or float(found[3])) if found else 0
    if not (found and 1 <= count <= MAX_GPUS and size >= 1):
        raise ConfigError(f"--gpus {gpus}: takes the number of GPUs and the gigabytes of each, such as 8x80, or 1xT4")
    reported = size - max(0.4, size / 100)
    memory = memory or MEMORY_PER_GPU_MEMORY * count * size
    return Machine(round(memory * GIB), [round(reported * GIB)] * count, has_bfloat16=found[2] is None)


def machine_line(machine: Machine) -> str:
    """Returns the line that says which machine was planned for."""
    count = len(machine.gpus)
    gpus = f"{count} GPU{'s' * (count > 1)} of {machine.gpus[0] / GIB:.1f} GiB" if count else "no GPU"
    return f"The plan is for {gpus} and {machine.memory / GIB:.0f} GiB of main memory"
