"""The environment variables with which a process computes quickly on the CPU."""

from raft_ray.config import TrainingPlan
from raft_ray.system.machine import SPIN_COUNT


def cpu_environment(*, overlapped: bool = False, keep_memory: bool = False) -> dict[str, str]:
    """Returns environment variables that tune oneDNN, malloc and OpenMP for a process that runs a model on the CPU.

    Args:
        overlapped: other processes compute at the same time on the same cores.
        keep_memory: freed memory stays with the process, for models that allocate the same anew at every step.
    """
    # oneDNN compiles a kernel for each shape of a product in bfloat16, and it and PyTorch keep the last 1,024. Nearly
    # every micro-batch has another length, and the kernels take gigabytes.
    variables = dict.fromkeys(("ONEDNN_PRIMITIVE_CACHE_CAPACITY", "LRU_CACHE_CAPACITY"), "32")
    if keep_memory:
        # glibc gives large blocks back to the system at once, in threads' own arenas always (Ray trains in a thread),
        # and every step pays anew for their pages. Huge pages make the first touch and every later one cheaper.
        variables |= {
            "MALLOC_ARENA_MAX": "1",
            "MALLOC_MMAP_THRESHOLD_": str(2**30),
            "MALLOC_TRIM_THRESHOLD_": str(2**34),
            "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1",
        }
    # libgomp's threads spin while they wait, by default for many milliseconds. Beside another busy process they would
    # keep the core from the very thread that they wait for.
    variables["GOMP_SPINCOUNT"] = "1000" if overlapped else str(SPIN_COUNT)
    return variables


def takes_all_cores(plan: TrainingPlan) -> bool:
    """Returns whether there is a single rollout actor, and every role computes on all cores of its machine."""
    roles = plan.rollout, plan.teacher, plan.learner
    return plan.has_one_rollout_actor and not any(role.num_gpus or role.threads for role in roles)
