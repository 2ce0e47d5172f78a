"""Users' rows are private, and nothing that raft-ray prints or ships reports to a library's makers."""

import stat
from pathlib import Path

import pytest

from raft_ray.api.given_rows import rows_source
from raft_ray.runs.lock import locked

CLUSTER = Path(__file__).parents[2] / "cluster"


def permissions(path):
    return stat.S_IMODE(path.stat().st_mode) & 0o777


@pytest.mark.parametrize("exists", [False, True])
def test_a_new_run_folder_is_its_owners_alone(tmp_path, exists):
    if exists:
        (tmp_path / "run").mkdir(mode=0o755)
    with locked(tmp_path / "run", print):
        assert permissions(tmp_path / "run") == 0o700


def test_a_run_in_a_teams_folder_is_open_to_the_group(tmp_path):
    tmp_path.chmod(0o2775)
    with locked(tmp_path / "run", print):
        assert permissions(tmp_path / "run") & 0o057 == 0o050


def test_a_resumed_run_keeps_the_permissions_that_its_owner_gave_it(tmp_path):
    (tmp_path / "config.yaml").touch()
    tmp_path.chmod(0o755)
    with locked(tmp_path, print):
        assert permissions(tmp_path) == 0o755


def test_the_rows_of_a_program_are_private(tmp_path):
    file = rows_source([{"question": "Who?", "answer": "Ada"}], "train", lambda: str(tmp_path / "run"))

    assert permissions(Path(file).parent) == 0o700


@pytest.mark.parametrize("name", ["Dockerfile", "raycluster.yaml", "rayjob.yaml", "ray-cluster-launcher.yaml"])
def test_a_clusters_nodes_send_no_statistics(name):
    text = (CLUSTER / name).read_text().replace(', value: "', "=")

    assert "RAY_USAGE_STATS_ENABLED=0" in text
    assert "VLLM_NO_USAGE_STATS=1" in text
