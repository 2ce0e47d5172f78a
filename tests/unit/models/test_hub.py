"""A model that a hub has: its weights come with a bar, and are those of one commit."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

COMMIT, OLD = "0123456789" * 4, "9876543210" * 4
FETCH = """
import sys
from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.config.references import at_commit
name = at_commit(sys.argv[1], "model")
folder = models.weights_folder(name, ModelConfig(), lambda *bytes: print(*bytes))
print(*folder.split("/")[-3:], name)
"""


@pytest.fixture
def hub(tiny_model: Path) -> Iterator[str]:
    """The address of a hub that has the tiny model as `acme/tiny`, and a copy of its weights in another format. Its tag
    `v1` is an older commit."""
    files = {path.name: path.read_bytes() for path in tiny_model.iterdir()} | {"consolidated.safetensors": b"copy"}
    tree = [{"type": "file", "path": name, "size": len(data), "oid": name} for name, data in files.items()]
    answers = {
        **{
            f"/api/models/acme/tiny/revision/{name}": json.dumps(
                {"id": "acme/tiny", "sha": at, "siblings": []}
            ).encode()
            for name, at in (("main", COMMIT), ("v1", OLD))
        },
        **{f"/api/models/acme/tiny/tree/{at}": json.dumps(tree).encode() for at in (COMMIT, OLD)},
        **{f"/acme/tiny/resolve/{at}/{name}": data for at in (COMMIT, OLD) for name, data in files.items()},
    }

    class Hub(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            data = answers.get(path := self.path.partition("?")[0])
            self.send_response(404 if data is None else 200)
            self.send_header("Content-Length", str(len(data or b"")))
            self.send_header("Content-Type", "application/json")
            self.send_header("ETag", f'"{sha256(data or b"").hexdigest()}"')
            self.send_header("X-Repo-Commit", OLD if OLD in path else COMMIT)
            if data is None:
                self.send_header("X-Error-Code", "RepoNotFound")
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(data or b"")

        do_HEAD = do_GET

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Hub)
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()


def test_weights_are_fetched_once_without_their_copies_and_of_one_commit_and_tell_how_far_they_are(
    hub: str, tiny_model: Path, tmp_path: Path
) -> None:
    own = {"HF_ENDPOINT": hub, "HF_HUB_OFFLINE": "0", "HF_HUB_CACHE": str(tmp_path), "HF_HUB_DISABLE_XET": "1"}

    def fetch(name: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-c", FETCH, name]
        return subprocess.run(command, capture_output=True, text=True, check=False, env=os.environ | own, timeout=300)

    first = fetch("acme/tiny")
    assert first.returncode == 0, first.stderr[-1500:]
    *told, where = first.stdout.splitlines()
    done, total = map(int, told[-1].split())
    assert done == total == sum(path.stat().st_size for path in tiny_model.iterdir())
    assert where == f"models--acme--tiny snapshots {COMMIT} acme/tiny@{COMMIT}"
    folder = tmp_path / "models--acme--tiny" / "snapshots" / COMMIT
    assert {path.name for path in folder.iterdir()} == set(os.listdir(tiny_model))
    assert fetch("acme/tiny").stdout == f"{where}\n"
    assert fetch("acme/tiny@v1").stdout.splitlines()[-1] == f"models--acme--tiny snapshots {OLD} acme/tiny@v1@{OLD}"
    missing = fetch("acme/other").stderr.splitlines()[-1]
    assert "model.path=acme/other: cannot be fetched (Repository Not Found for url" in missing
    own["HF_ENDPOINT"] = "http://127.0.0.1:1"  # What a run noted needs no hub any more.
    assert fetch(f"acme/tiny@{OLD}").stdout == f"models--acme--tiny snapshots {OLD} acme/tiny@{OLD}\n"
