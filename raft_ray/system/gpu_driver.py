"""Decides whether this machine's NVIDIA driver and GPUs can run the GPU builds of torch and vLLM.

The Makefile runs this file as a script, which prints `gpu` or `cpu`. No package is installed at that time, so the file
imports only the standard library.
"""

from __future__ import annotations

import ctypes
import os
import platform
import re
import subprocess
import sys
from dataclasses import dataclass

CUDA_MAJOR = 13
MIN_DRIVER = 580
MIN_CAPABILITY = 7.5
"""CUDA 13 supports no GPU before the Turing generation, which includes the T4 and the RTX 20 series."""
INSTALL_GPU_BUILD = "run `make env DEVICE=gpu`, or install raft-ray[gpu] into a new environment"


@dataclass(frozen=True)
class GpuDriver:
    """An installed NVIDIA driver and its GPUs."""

    version: str
    capabilities: tuple[float, ...]
    """The compute capability of each GPU. Very old drivers report none."""
    cuda_major: int = 0
    """The CUDA version of the driver's library, or 0 if unknown. NVIDIA's compatibility package raises it."""

    @property
    def version_problem(self) -> str | None:
        """A message with the fix if the driver is too old, otherwise None."""
        if int(self.version.partition(".")[0]) >= MIN_DRIVER or self.cuda_major >= CUDA_MAJOR:
            return None
        return f"CUDA {CUDA_MAJOR} needs NVIDIA driver {MIN_DRIVER} or later, and this one is {self.version}; update it"

    @property
    def capability_problem(self) -> str | None:
        """A message with the fix if every GPU is too old, otherwise None."""
        best = max(self.capabilities, default=MIN_CAPABILITY)
        if best >= MIN_CAPABILITY:
            return None
        return (
            f"CUDA {CUDA_MAJOR} needs compute capability {MIN_CAPABILITY} or higher, and the GPU has {best}; "
            "use the CPU build (`make env DEVICE=cpu`) or a newer GPU"
        )

    @property
    def problem(self) -> str | None:
        """The reason why the GPU build cannot run here, with the fix, or None if it can."""
        return self.capability_problem or self.version_problem


def find_driver() -> GpuDriver | None:
    """Returns the NVIDIA driver, or None if no driver answers or `CUDA_VISIBLE_DEVICES` hides all GPUs."""
    if os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        return None
    versions = _query_gpus("driver_version")
    if not versions:
        return None
    return GpuDriver(versions[0], tuple(map(float, _query_gpus("compute_cap"))), _cuda_major())


def gpu_build_advice() -> str:
    """Returns the steps from the CPU build to the GPU build, for a machine whose GPUs are unused."""
    driver = find_driver()
    if driver is None or driver.problem is None:
        return INSTALL_GPU_BUILD
    return driver.capability_problem or f"{driver.version_problem}, then {INSTALL_GPU_BUILD}"


def _query_gpus(field: str) -> list[str]:
    """Returns a dotted number that `nvidia-smi` reports for each GPU, or an empty list if the query fails."""
    command = ["nvidia-smi", f"--query-gpu={field}", "--format=csv,noheader"]
    try:
        listing = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
    except OSError, subprocess.TimeoutExpired:
        return []
    return re.findall(r"^\d+(?:\.\d+)+$", listing, re.MULTILINE)


def _cuda_major() -> int:
    version = ctypes.c_int()
    try:
        # This call does not initialise CUDA, so the process can still be forked.
        ctypes.CDLL("libcuda.so.1").cuDriverGetVersion(ctypes.byref(version))
    except OSError, AttributeError:
        return 0
    return version.value // 1000


def _choose_lock() -> str:
    """Returns the name of the lock file to install, and explains on stderr why a GPU is left unused."""
    driver = find_driver()
    if driver is None:
        return "cpu"
    if driver.problem:
        reason = gpu_build_advice()
    elif platform.machine() != "x86_64":
        reason = "the GPU lock is for x86-64; install raft-ray[gpu] into an environment of your own"
    else:
        return "gpu"
    print(f"note: the GPU is not used: {reason}", file=sys.stderr)
    return "cpu"


if __name__ == "__main__":
    print(_choose_lock())
