"""What several modules compare with: rows that nothing disturbed, refined once in a test session."""

from pathlib import Path

import pytest
from filelock import FileLock
from refine_fixture import read_refined
from refine_runs import TINY_REFINE, make_config, refine, refined_folder, tiny_rows

from raft_ray.config import Config
from raft_ray.refine.schema import SUMMARY, RefinedRow


@pytest.fixture(scope="module")
def plain(request: pytest.FixtureRequest, common_folder: Path) -> tuple[Config, list[RefinedRow]]:
    """Eleven rows, one engine, one worker; the run folder is not to be changed."""
    folder = common_folder / "refined"
    folder.mkdir(exist_ok=True)
    with FileLock(common_folder / "refined.lock"):
        config = make_config(folder / "run", tiny_rows(11), workers=1, **TINY_REFINE)
        if not (refined_folder(config) / SUMMARY).exists():
            request.getfixturevalue("ray_cluster")
            refine(config)
    return config, read_refined(refined_folder(config))
