"""What the report's tests share: a run that no test changes with its page, and copies of it to change."""

import shutil
from pathlib import Path

import pytest
from page import Page
from report_fixture import report, write_run


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_run(tmp_path_factory.mktemp("whole") / "run")


@pytest.fixture(scope="module")
def page(whole: Path) -> Page:
    return report(whole)


@pytest.fixture
def run(whole: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(whole, tmp_path / "run", ignore=shutil.ignore_patterns("*.html")))
