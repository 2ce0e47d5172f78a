"""The private names of Ray that raft-ray uses. They are the reason why `pyproject.toml` holds Ray to one minor version.

Import them from here. Each is resolved at its first use, so importing this module loads nothing of Ray.
`tests/unit/runtime/test_ray_internals.py` checks them, and the private attributes that are read or overridden.
"""

from pkgutil import resolve_name
from typing import Any

PRIVATE_NAMES = {
    "available_resources_per_node": "ray._private.state:available_resources_per_node",
    "global_state": "ray._private.state:state",
    "WorkerTableData": "ray.core.generated.gcs_pb2:WorkerTableData",
    "kv_get": "ray.experimental.internal_kv:_internal_kv_get",
    "kv_put": "ray.experimental.internal_kv:_internal_kv_put",
    "kv_del": "ray.experimental.internal_kv:_internal_kv_del",
    "ray_constants": "ray._private.ray_constants:",
    "ray_worker": "ray._private.worker:",
    "worker_scripts": "ray._private.workers:",
    "RayParams": "ray._private.parameter:RayParams",
    "FunctionActorManager": "ray._private.function_manager:FunctionActorManager",
    "PlacementGroupCleanerCallback": (
        "ray.train.v2._internal.callbacks.placement_group_callback:PlacementGroupCleanerCallback"
    ),
    "WorkerGroupCallback": "ray.train.v2._internal.execution.callback:WorkerGroupCallback",
    "WorkerGroupStartupFailedError": "ray.train.v2._internal.exceptions:WorkerGroupStartupFailedError",
    "WorkerGroupStartupTimeoutError": "ray.train.v2._internal.exceptions:WorkerGroupStartupTimeoutError",
    "TorchBackend": "ray.train.torch.config:_TorchBackend",
    "set_torch_distributed_env_vars": "ray.train.torch.config:_set_torch_distributed_env_vars",
    "setup_torch_process_group": "ray.train.torch.config:_setup_torch_process_group",
}

PRELOADED_MODULES = (
    "ray.train.v2._internal.execution.controller",
    "ray._private.arrow_serialization",
    "ray.data._internal.execution.operators.actor_pool_map_operator",
    "ray.data._internal.issue_detection.issue_detector_manager",
    "ray.data._internal.operator_event_exporter",
)
"""Modules that the fork server imports, so that its workers need not."""


def __getattr__(name: str) -> Any:
    if name not in PRIVATE_NAMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return resolve_name(PRIVATE_NAMES[name])
