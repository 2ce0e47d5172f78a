"""Data of a package that is not installed comes from its wheel, here from an index on loopback."""

import hashlib
import threading
import zipfile
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest

from raft_ray.system import data_wheels
from raft_ray.system.data_wheels import DataWheel, data_package


@pytest.fixture
def wheel(tmp_path, monkeypatch):
    path = tmp_path / "acme" / "acme-1.whl"
    path.parent.mkdir()
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("acme/core/data/facts.txt", "facts")
        archive.writestr("acme/core/__init__.py", "")
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    path.with_name("index.html").write_text(f'<a href="{path.name}#sha256={digest}">')
    monkeypatch.setitem(data_wheels.WHEELS, "acme.core", DataWheel("acme==1", "data/", digest))
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("HF_HUB_OFFLINE", "0")
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        monkeypatch.setattr(data_wheels, "INDEX", f"http://127.0.0.1:{server.server_port}/")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield path
        server.shutdown()


def test_the_needed_files_are_fetched_once(wheel):
    folder = data_package("acme.core")
    wheel.unlink()

    assert data_package("acme.core") == folder
    assert [path.name for path in folder.rglob("*.*")] == ["facts.txt"]


def test_a_wheel_with_another_hash_is_not_unpacked(wheel, capsys):
    wheel.write_bytes(wheel.read_bytes() + b" ")

    assert data_package("acme.core") is None
    assert "does not have the wheel's hash" in capsys.readouterr().err


def test_nothing_is_fetched_offline(wheel, monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    assert data_package("acme.core") is None
