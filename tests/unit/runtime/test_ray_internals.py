"""The contract with Ray's private names. Run it first when Ray is upgraded."""

import inspect
import re
from importlib.util import find_spec
from operator import attrgetter
from pathlib import Path

import pytest
from ray.train.torch import TorchTrainer

from actors.runtime import ray_internals
from actors.runtime.cluster import without_uv_hook

ROOT = Path(__file__).parents[3]


def test_the_names_and_the_attributes_that_are_replaced_exist():
    assert all(getattr(ray_internals, name) for name in ray_internals.PRIVATE_NAMES)
    assert all(map(find_spec, ray_internals.PRELOADED_MODULES))
    assert hasattr(ray_internals.ray_worker, "_global_node")
    assert hasattr(ray_internals.ray_constants, "ENABLE_RAY_CLUSTER")
    assert {"_register_sigint_handler", "_create_default_callbacks"} <= set(dir(TorchTrainer))


@pytest.mark.parametrize(
    ("name", "parameters"),
    [
        ("RayParams", "worker_path setup_worker_path include_log_monitor"),
        ("FunctionActorManager.compute_collision_identifier", "function_or_class"),
        ("WorkerGroupCallback.on_worker_group_start", "self"),
        ("TorchBackend.on_start", "worker_group backend_config"),
        ("TorchBackend.on_shutdown", "worker_group backend_config"),
        ("setup_torch_process_group", "backend world_rank world_size init_method timeout_s"),
    ],
)
def test_a_function_takes_the_arguments_that_it_is_given(name, parameters):
    assert set(parameters.split()) <= set(inspect.signature(attrgetter(name)(ray_internals)).parameters)


def test_uv_run_uploads_nothing_unless_the_user_asks_for_it(monkeypatch):
    upload = {"working_dir": "."}
    monkeypatch.setattr("ray._private.runtime_env.uv_runtime_env_hook._get_uv_run_cmdline", lambda: ["uv", "run"])
    monkeypatch.setattr("ray._private.runtime_env.uv_runtime_env_hook.hook", lambda _: upload)
    monkeypatch.setattr(ray_internals.ray_constants, "RAY_ENABLE_UV_RUN_RUNTIME_ENV", True)
    monkeypatch.delenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", raising=False)

    with without_uv_hook():
        assert ray_internals.ray_worker._maybe_modify_runtime_env({}, False) == {}
    monkeypatch.setenv("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "1")
    with without_uv_hook():
        assert ray_internals.ray_worker._maybe_modify_runtime_env({}, False) == upload


def test_no_other_module_imports_a_private_name_of_ray():
    private = re.compile(r"\bray(\.\w+)*(\.| import )_[a-zA-Z]")
    files = (path for package in ("actors", "raft_ray") for path in (ROOT / package).rglob("*.py"))
    assert [path.name for path in files if private.search(path.read_text())] == ["ray_internals.py"]
