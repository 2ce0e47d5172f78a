"""A user's file with the name of a package that a run needs is named in one line before anything starts."""

import subprocess
import sys
from pathlib import Path

import pytest
import ray

from actors.runtime.cluster import cluster
from raft_ray.config import Config
from raft_ray.errors import ConfigError
from raft_ray.system.namesakes import check_worker_imports

pytestmark = pytest.mark.usefixtures("workspace")


@pytest.mark.parametrize("file", ["actors.py", "actors/__init__.py", "torch.py", "raft_ray.py"])
def test_ray_is_not_started_beside_a_namesake(file, monkeypatch):
    monkeypatch.setattr(ray, "init", None)
    Path(file).parent.mkdir(exist_ok=True)
    Path(file).write_text("raise SystemExit(9)")

    with pytest.raises(ConfigError, match=f"^{Path(file.partition('/')[0]).absolute()}: "), cluster(Config()):
        pass


def test_a_folder_of_data_hides_no_package():
    Path("actors").mkdir()
    Path("actors/cast.csv").write_text("name\nAda\n")

    assert check_worker_imports() is None


@pytest.mark.parametrize("words", [["-m", "raft_ray", "run", "smoke"], ["-c", "from raft_ray import api; api.run()"]])
def test_the_driver_does_not_run_the_users_file(words):
    Path("actors.py").write_text("open('ran', 'w')")
    done = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)

    assert f"{Path('actors.py').absolute()}: " in done.stderr.splitlines()[-1]
    assert not Path("ran").exists()
