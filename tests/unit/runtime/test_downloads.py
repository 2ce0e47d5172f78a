"""Which nodes get the weights of hub models before a run waits for them; no Ray started."""

from types import SimpleNamespace
from typing import Any

import pytest

from actors.runtime import downloads, nodes
from raft_ray.config import ModelConfig


def test_nodes_that_compute_and_the_drivers_get_the_weights(monkeypatch: pytest.MonkeyPatch) -> None:
    """A head that is for no work writes the trained model, with parts of the original."""
    asked: list[str] = []
    resources = {"driver": {}, "gpus": {"CPU": 8.0}, "proxy": {}}
    task = SimpleNamespace(options=lambda node: SimpleNamespace(remote=lambda *_: asked.append(node) or node))
    ray = SimpleNamespace(
        nodes=lambda: [{"NodeID": name, "Alive": True, "Resources": each} for name, each in resources.items()],
        get_runtime_context=lambda: SimpleNamespace(get_node_id=lambda: "driver"),
        remote=lambda **_: lambda _: task,
        wait=lambda left, timeout: (left, []),
        get=lambda *_, **__: None,
    )
    monkeypatch.setattr(nodes, "ray", ray)
    monkeypatch.setattr(downloads, "is_local", lambda: False)
    monkeypatch.setattr(nodes, "on_node", lambda node: {"node": node})
    told: list[Any] = []
    bars: Any = SimpleNamespace(track=lambda phase: lambda *each: told.append((phase, *each)))
    downloads.fetch_weights([("acme/tiny", ModelConfig())], bars)
    assert sorted(asked) == ["driver", "gpus"]
    assert told[-1] == ("Weights of acme/tiny (nodes)", 2, 2)
