"""Chooses the model that the preset `auto` trains if the user names none.

The candidates are the models of `docs/results.md`, and a run takes the largest that its machine trains in minutes.
"""

from collections.abc import Callable, Iterator
from operator import attrgetter
from pathlib import Path

from raft_ray.config import DEFAULT_MODEL, Config
from raft_ray.config.choices import Chooser
from raft_ray.config.common import GPU_MODEL, SMALL_MODEL
from raft_ray.config.resume import stored_settings
from raft_ray.system.hub import is_reachable
from raft_ray.system.machine import GIB, Machine

KEY = "model.path"
GPU_MEMORY = 15 * GIB
"""The free memory that `GPU_MODEL` needs with long rows, on a GPU that computes in bfloat16."""
GPU_HOST_MEMORY = 15 * GIB
SMALL_MEMORY = 9 * GIB
"""The main memory that `SMALL_MODEL` needs on a CPU in float32."""
_TIED_KEYS = ("model.adapter", "teacher.path", "learner.lora.target_modules")
"""These keys hold the weights, the tokenizer or the layer names of one model."""


def choose_model(chooser: Chooser, machine: Callable[[], Machine]) -> None:
    """Proposes `model.path` and takes that key off `run.auto`. Nothing happens if it is not there.

    A resumed run keeps its model, and a config with a key that suits only one model keeps `DEFAULT_MODEL`. Without a
    way to the hub, a model that has not been downloaded is passed over.

    Args:
        machine: returns the machine or the cluster that the run is planned for.
    """
    config = chooser.config
    if KEY not in config.run.auto:
        return
    is_unnamed = config.model.path == DEFAULT_MODEL
    if is_unnamed and config.run.resume and Path(config.run.dir, "config.yaml").is_file():
        config.model.path = stored_settings(Path(config.run.dir)).model.path
    elif is_unnamed and all(attrgetter(key)(config) == attrgetter(key)(Config()) for key in _TIED_KEYS):
        from raft_ray.models.locations import is_here  # This loads torch.

        for model, reason in _candidates(config, machine()):
            if is_here(model) or is_reachable():
                chooser.propose({KEY: model}, reason)
                break
    config.run.auto = [key for key in config.run.auto if key != KEY]


def _candidates(config: Config, machine: Machine) -> Iterator[tuple[str, str]]:
    """Yields the models that the machine has room for, from the largest on, each with the reason for it."""
    trains_on_gpu = config.learner.num_gpus or "learner.num_gpus" in config.run.auto
    free = max(machine.free_gpu_memory, default=0) if trains_on_gpu else 0
    if free >= GPU_MEMORY and machine.has_bfloat16 and machine.memory >= GPU_HOST_MEMORY:
        yield GPU_MODEL, "No model is named, and a GPU has room for the paper's"
    if machine.memory >= SMALL_MEMORY:
        yield SMALL_MODEL, "No model is named, and this small one learns facts well"
        yield DEFAULT_MODEL, "No model is named, and a better one cannot be downloaded now"
    else:
        yield DEFAULT_MODEL, "No model is named, and memory has room for the smallest only"
