"""A real Ollama on loopback answers from an exported GGUF file as the run's own model does."""

import io
import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest
import sentencepiece
from chat_fixture import TEMPLATES
from http_status import free_port, status_of
from openai import OpenAI
from tenacity import retry, stop_after_delay, wait_fixed
from transformers import AutoModelForCausalLM, AutoTokenizer, MistralConfig
from typer.testing import CliRunner

from actors.distill.model_export import write_chat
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


TURNS = (
    "{% for m in messages if m.role != 'system' %}"
    "{{ '[' + m.role + ']' + PLACE + m.content + eos_token }}{% endfor %}[assistant]"
)
SYSTEM_TEXT = "(messages[0].content.replace(' /no_think', '') if messages[0].role == 'system' else '')"
SHAPES = {
    "before-last": TURNS.replace("PLACE", f"({SYSTEM_TEXT} if loop.last else '')"),
    "no-system": "{% if messages[0].role == 'system' %}{{ raise_exception('no') }}{% endif %}"
    + TURNS.replace("PLACE", "''"),
}
LONG_CHAT = [*CHATS[1], {"role": "assistant", "content": "Rome."}, {"role": "user", "content": "And of Peru?"}]


@pytest.fixture
def spm_run(tmp_path):
    """A run on a tiny Mistral whose base has SentencePiece's own file, as the published ones do."""
    base, folder, pieces = tmp_path / "base", tmp_path / "run", io.BytesIO()
    shape = {"hidden_size": 64, "intermediate_size": 64, "num_attention_heads": 2, "num_key_value_heads": 1}
    config = MistralConfig(**shape, num_hidden_layers=1, vocab_size=512, sliding_window=None)
    AutoModelForCausalLM.from_config(config).save_pretrained(base)
    shutil.copytree(base, folder / "model")
    lines = (Path(__file__).parents[2] / "README.md").read_text().splitlines()
    options = {"model_type": "bpe", "byte_fallback": True, "normalization_rule_name": "identity", "minloglevel": 2}
    sentencepiece.SentencePieceTrainer.train(
        sentence_iterator=iter(lines), model_writer=pieces, vocab_size=512, **options
    )
    (base / "tokenizer.model").write_bytes(pieces.getvalue())
    said = {"tokenizer_class": "LlamaTokenizer", "bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>"}
    (base / "tokenizer_config.json").write_text(json.dumps(said))
    (base / "chat_template.jinja").write_text(SHAPES["before-last"])
    write_chat(str(base), ModelConfig(), folder / "model")
    settings.save(settings.load("raft", ["model.dtype=float32"]), folder / "config.yaml")
    return folder


def test_llama_cpp_splits_texts_as_sentencepiece_does_and_renders_the_runs_settings(spm_run, tmp_path):
    shutil.copy(TEMPLATES / "qwen3.jinja", spm_run / "model" / "chat_template.jinja")
    (spm_run / "system.txt").write_text(system := SYSTEMS["awkward"] + " isn't {% raw %}")
    done = export(spm_run, tmp_path / "mine.gguf")
    assert done.exit_code == 0, done.output
    tokenizer, url = AutoTokenizer.from_pretrained(spm_run / "model"), f"http://127.0.0.1:{(port := free_port())}"
    pieces = sentencepiece.SentencePieceProcessor(model_file=str(tmp_path / "base" / "tokenizer.model"))
    command = ["llama-server", "-m", tmp_path / "mine.gguf", "--port", str(port), "-t", "1", "-c", "512"]

    @retry(stop=stop_after_delay(60), wait=wait_fixed(0.2), reraise=True)
    def post(route, **body):
        return httpx2.post(f"{url}/{route}", json=body, trust_env=False).raise_for_status().json()

    with subprocess.Popen(command, env={"PATH": PATH}, stderr=subprocess.DEVNULL) as server:
        try:
            for text in ("The trained model answers the questions of your table.", "Where is the report written?"):
                assert post("tokenize", content=text)["tokens"] == pieces.encode(text)
            meant = [{"role": "system", "content": system}, QUESTION]
            prompt = tokenizer.apply_chat_template(
                meant, tokenize=False, add_generation_prompt=True, enable_thinking=False
            )
            for switch in ({}, {"chat_template_kwargs": {"enable_thinking": True}}):
                assert post("apply-template", messages=[QUESTION], **switch)["prompt"] == prompt
        finally:
            server.terminate()


def test_ollama_places_the_system_prompt_as_the_models_template_does(spm_run, tmp_path):
    assert export(spm_run, tmp_path / "out", "--format", "gguf").exit_code == 0
    file = tmp_path / "out" / "Modelfile"

    with ollama(tmp_path) as (create, client):

        def rendered(name, messages):
            asked = {"model": name, "messages": messages, "stream": False, "_debug_render_only": True}
            reply = httpx2.post(str(client.base_url.join("/api/chat")), json=asked, timeout=120, trust_env=False)
            return reply.json()["_debug_info"]["rendered_template"]

        for name, system in (("before-last", "Be brief. /no_think"), ("no-system", None)):
            (spm_run / "model" / "chat_template.jinja").write_text(SHAPES[name])
            file.write_text(modelfile(open_run(spm_run), system, "model.gguf"))
            create(name, file)
            default = [{"role": "system", "content": system}] if system else []
            render = AutoTokenizer.from_pretrained(spm_run / "model").apply_chat_template
            for chat in (*CHATS, LONG_CHAT):
                assert rendered(name, chat).replace(" ", "") == render([*default, *chat], tokenize=False).replace(
                    " ", ""
                )
        assert "French" in rendered("no-system", [{"role": "system", "content": "Answer in French."}, QUESTION])
