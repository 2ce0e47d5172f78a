"""Stage 1 over several nodes: engines where there is room, files where the run is, and the rows of one engine."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from listener import Listener, Said
from nodes import node_of, running_nodes
from refine_runs import TINY_REFINE, make_config, refine, summary, tiny_rows

from raft_ray.config import Config
from raft_ray.refine.schema import RefinedRow


@pytest.fixture
def three_nodes(forks: None) -> Iterator[Any]:
    """A head without CPUs, and two nodes with room for one engine each."""
    with running_nodes(0, 1, 1) as (cluster, _):
        yield cluster


def test_engines_on_two_nodes_and_several_workers_give_the_rows_of_one_engine_and_one_worker(
    plain: tuple[Config, list[RefinedRow]], three_nodes: Any, tmp_path: Path, socket_path: Path
) -> None:
    config, rows = plain
    assert any(row["candidates"] for row in rows)
    assert any(row["refused"] for row in rows)
    many = make_config(tmp_path / "run", tiny_rows(11), **(TINY_REFINE | {"actors": 2, "workers": 2, "max_workers": 3}))
    nodes: dict[str, str] = {}

    def note(said: Said) -> None:
        nodes[said["who"]] = node_of(said["pid"])

    with Listener(socket_path, note):
        found = refine(many)
    head = three_nodes.head_node.node_id
    engines = {nodes["refine-self-0"], nodes["refine-self-1"]}
    assert len(engines) == 2
    assert head not in engines
    assert nodes["refine-cache"] == head
    assert found == rows
    assert summary(many)["sources"] == summary(config)["sources"]
