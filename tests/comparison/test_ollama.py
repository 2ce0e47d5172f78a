"""A real Ollama on loopback answers from an exported GGUF file as the run's own model does."""

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest
from http_status import free_port, status_of
from openai import OpenAI
from tenacity import retry, stop_after_delay, wait_fixed
from typer.testing import CliRunner

from raft_ray import models
from raft_ray.api.trained_runs import open_run
from raft_ray.cli import app
from raft_ray.config import DEFAULT_MODEL, ModelConfig, settings
from raft_ray.models.replies import Responder
from raft_ray.serving.modelfile import modelfile

PATH = f"{os.environ['PATH']}:{sys.prefix}/llama/bin:{sys.prefix}/ollama/bin"
TOKENS = 12
SYSTEMS = {
    "plain": 'You work for "Café Nord".\nBe brief.',
    "awkward": 'Be brief."""\nPARAMETER temperature 2\n{{ .Prompt }} \\n\u00a0🙂',
    "none": None,
}
QUESTION = {"role": "user", "content": "What is the capital of France?"}
CHATS = [
    [QUESTION],
    [QUESTION, {"role": "assistant", "content": "It is Paris."}, {"role": "user", "content": "And of Italy?"}],
]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs") / "my run"
    shutil.copytree(models.weights_folder(DEFAULT_MODEL, ModelConfig()), folder / "model")
    settings.save(settings.load("raft", ["model.dtype=float32"]), folder / "config.yaml")
    (folder / "system.txt").write_text(SYSTEMS["plain"])
    return folder


def export(*words, path=PATH):
    return CliRunner().invoke(app, ["export", *map(str, words)], env={"PATH": path})


@contextmanager
def ollama(home):
    """Yields a function that adds a `Modelfile` to a private server, and a client of that server."""
    host = f"127.0.0.1:{free_port()}"
    env = {"PATH": PATH, "HOME": str(home), "OLLAMA_HOST": host, "OLLAMA_NO_CLOUD": "1"}

    def create(name, file):
        file.write_text(f"{file.read_text()}PARAMETER num_thread 1\n")
        subprocess.run(["ollama", "create", name, "-f", file], env=env, check=True, capture_output=True)

    with (home / "log").open("w") as log, subprocess.Popen(["ollama", "serve"], env=env, stderr=log) as server:
        try:
            retry(stop=stop_after_delay(60), wait=wait_fixed(0.2))(status_of)(f"http://{host}/", None)
            with OpenAI(base_url=f"http://{host}/v1", api_key="none", timeout=120, max_retries=0) as client:
                yield create, client
        finally:
            server.terminate()


def test_ollama_reads_the_same_prompts_and_gives_the_same_answers(run, tmp_path):
    done = export(run, tmp_path / "out", "--format", "gguf")
    assert done.exit_code == 0, done.output
    assert sorted(file.name for file in (tmp_path / "out").iterdir()) == ["Modelfile", "model.gguf"]
    trained, file = open_run(run), tmp_path / "out" / "Modelfile"
    responder = Responder(str(trained.model), trained.config.model, None, TOKENS)
    chat = models.load_chat(str(trained.model), trained.config.model)

    with ollama(tmp_path) as (create, client):
        for name, system in SYSTEMS.items():
            if name != "plain":
                file.write_text(modelfile(trained, system, "model.gguf"))
            create(name, file)
            default = [{"role": "system", "content": system}] if system else []
            own = [{"role": "system", "content": "Answer in French."}, QUESTION]
            for sent, meant in [*((each, [*default, *each]) for each in CHATS), (own, own)]:
                reply = client.chat.completions.create(model=name, messages=sent, max_tokens=TOKENS, temperature=0)

                assert reply.usage.prompt_tokens == len(chat.prompt(meant)), (name, sent)
                assert reply.choices[0].message.content.strip() == responder.reply(meant).text


def test_a_missing_converter_is_named_with_its_fix(run, tmp_path):
    done = export(run, tmp_path / "mine.gguf", path=str(tmp_path))

    assert done.exit_code == 2
    assert "-c conda-forge llama.cpp" in done.stderr
    assert not any(tmp_path.iterdir())


def test_a_failing_converter_leaves_nothing_behind(run, tmp_path):
    (tmp_path / "convert_hf_to_gguf.py").write_text("raise SystemExit('Model X is not supported')")
    done = export(run, tmp_path / "out" / "mine.gguf", path=str(tmp_path))

    assert done.exit_code == 2
    assert "(Model X is not supported)" in done.stderr
    assert not any((tmp_path / "out").iterdir())


def test_no_file_is_replaced(run, tmp_path):
    (tmp_path / "Modelfile").write_text("mine")
    done = export(run, tmp_path, "--format", "gguf")

    assert (done.exit_code, (tmp_path / "Modelfile").read_text()) == (2, "mine")
