"""Compares the answers of GGUF files in llama.cpp's server with those of the run that they were converted from.

    python benchmarks/gguf_answers.py RUN FILE.gguf [FILE.gguf ...]

`llama-server` must be on the PATH. The questions are the run's test questions. `docs/serving.md` shows the conversion.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from rich.console import Console
from rich.progress import track
from rich.table import Table

from raft_ray import api
from raft_ray.api.trained_runs import open_run
from raft_ray.data import Row
from raft_ray.data.taught_rows import as_rows, read_taught
from raft_ray.models.replies import Reply, Responder

START_SECONDS = 120


@contextmanager
def llama_server(file: Path) -> Iterator[httpx.Client]:
    """Serves `file` on a private Unix socket, and yields a client for it."""
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("w+") as log:
        socket = f"{folder}/server.sock"
        client = httpx.Client(transport=httpx.HTTPTransport(uds=socket), base_url="http://localhost", timeout=600)
        with client, subprocess.Popen(["llama-server", "-m", file, "--host", socket], stdout=log, stderr=log) as server:
            try:
                deadline = time.monotonic() + START_SECONDS
                while not is_ready(client):
                    if server.poll() is not None or time.monotonic() > deadline:
                        log.seek(0)
                        sys.exit(f"{file}: llama-server did not start:\n{log.read()[-2000:]}")
                    time.sleep(0.2)
                yield client
            finally:
                server.terminate()


def is_ready(client: httpx.Client) -> bool:
    with suppress(httpx.TransportError):
        return client.get("/health").is_success
    return False


def served_reply(client: httpx.Client, row: Row, limit: int) -> Reply:
    request = {"messages": row.messages, "temperature": 0, "max_tokens": limit}
    (choice,) = client.post("/v1/chat/completions", json=request).raise_for_status().json()["choices"]
    return Reply(choice["message"]["content"], choice["finish_reason"] != "stop")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run")
    parser.add_argument("files", nargs="+", type=Path)
    arguments = parser.parse_args()
    run = open_run(arguments.run)
    if (taught := read_taught(run.folder)) is None:
        parser.error(f"{run.folder} has not stored its test questions; name a run of version 0.2.0 or later")
    rows = as_rows(taught.questions)
    limit = run.config.eval.domain_max_new_tokens

    responder = Responder(str(run.model), run.config.model, None, limit)
    expected = [responder.reply(row.messages) for row in track(rows, "transformers")]
    by_model = {"transformers": expected}
    for file in arguments.files:
        with llama_server(file) as client:
            by_model[file.name] = [served_reply(client, row, limit) for row in track(rows, file.name)]

    table = Table(f"of {len(rows)} answers", "right", "the same text", "ended by themselves")
    for name, replies in by_model.items():
        right = sum(api.grade(row.prompt, reply.text, row.answers) for row, reply in zip(rows, replies, strict=True))
        same = sum(one.text == other.text for one, other in zip(replies, expected, strict=True))
        table.add_row(name, str(right), str(same), str(sum(not reply.truncated for reply in replies)))
    Console().print(table)


if __name__ == "__main__":
    main()
