"""What a process may use of a machine that gives it a part."""

import subprocess
from pathlib import Path
from uuid import UUID

import psutil
import pytest

from raft_ray.system import machine

GIB = 2**30


@pytest.mark.parametrize(
    ("own", "group", "files"),
    [
        ("0::/", "", ("memory.max", "memory.current")),
        ("0::/user.slice/job", "user.slice", ("memory.max", "memory.current")),
        ("4:cpu:/\n3:hugetlb,memory:/docker/1", "memory", ("memory.limit_in_bytes", "memory.usage_in_bytes")),
        ("4:memory:/slurm/job", "memory/slurm/job", ("memory.limit_in_bytes", "memory.usage_in_bytes")),
    ],
)
def test_a_containers_or_jobs_limit_of_memory_counts(
    own: str, group: str, files: tuple[str, str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "own").write_text(f"{own}\n")
    monkeypatch.setattr(machine, "_OWN_GROUPS", tmp_path / "own")
    monkeypatch.setattr(machine, "_GROUPS", tmp_path / "groups")
    whole = psutil.virtual_memory().total
    assert machine.memory()[0] == whole
    folder = tmp_path / "groups" / group
    folder.mkdir(parents=True)
    limit, usage = (folder / name for name in files)
    limit.write_text("max\n")
    usage.write_text(f"{GIB // 2}\n")
    (folder / "memory.stat").write_text(f"anon 7\ninactive_file {GIB // 4}\nactive_file 9\n")
    assert machine.memory()[0] == whole
    limit.write_text(f"{GIB}\n")
    assert machine.this_machine().memory == GIB
    # Files that were read stay in memory until it is wanted.
    assert machine.memory() == (GIB, 3 * GIB // 4)


DRIVER = """
extern "C" {
int cuInit(unsigned) { return 0; }
int cuDeviceGetCount(int *count) { *count = 2; return 0; }
int cuDeviceGet(int *device, int number) { *device = number + 5; return 0; }
int cuDeviceTotalMem_v2(unsigned long *bytes, int device) { *bytes = (device - 4ul) << 34; return 0; }
int cuDeviceGetUuid_v2(char *uuid, int device) { uuid[15] = device; return 0; }
int cuDeviceGetAttribute(int *value, int of, int device) { *value = of == 75 ? device + 2 : -1; return 0; }
}
"""


def test_gpus_are_those_that_cuda_shows_to_processes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    (tmp_path / "driver.cc").write_text(DRIVER)
    library = tmp_path / "libcuda.so.1"
    subprocess.run(["c++", "-shared", "-fPIC", "-o", library, tmp_path / "driver.cc"], check=True)
    assert machine._gpus() == [(16 * GIB, 7), (32 * GIB, 8)]
    assert machine.this_machine().gpus == [16 * GIB, 32 * GIB]
    assert not machine.gpus_lack_bfloat16()
    assert not machine.this_machine().has_bfloat16

    monkeypatch.setenv("PATH", str(tmp_path))
    assert machine.held_gpu_memory() == [0, 0]
    # nvidia-smi has an order of its own, and lists hidden GPUs too.
    listing = "\n".join(f"GPU-{UUID(int=device)}, {used}" for device, used in [(6, 1024), (9, 7), (5, "[N/A]")])
    (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\necho '{listing}'\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    assert machine.held_gpu_memory() == [0, GIB]


def test_memory_is_pinned_under_wsl_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.release", lambda: "6.6.87.2-microsoft-standard-WSL2")
    assert not machine.pins_host_memory()
    monkeypatch.setenv("VLLM_WSL2_ENABLE_PIN_MEMORY", "1")
    assert machine.pins_host_memory()
