"""Teachers other than the original model: on an engine, behind a real `vllm serve`, with another head, and several."""

import json
import math
import shutil
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx2
import numpy as np
import pytest
import ray
import torch
from listener import Listener, once
from vllm_server import serving

from actors.distill.teacher_actor import TeacherActor
from actors.run import run, train
from actors.runtime.cluster import role_options
from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.config import ModelConfig, settings
from raft_ray.data import Row
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import SampleId
from raft_ray.distill.trajectory import SampleInfo, Trajectory
from raft_ray.errors import ModelError
from raft_ray.models.locations import teacher_folders
from raft_ray.serving.vllm_server import SERVER_MODULE
from raft_ray.storage.json_files import read_lines

pytestmark = pytest.mark.usefixtures("ray_cluster")
SERVER_LIMIT = 20
KEY = "teacher-key-0123456789"


def lines(path):
    return [line for _, line in read_lines(path)]


def changed_model(tiny_model, folder, padding=0):
    """Writes the tiny model with other weights, and with `padding` more rows in its head."""
    shutil.copytree(tiny_model, folder)
    model = models.load_model(str(tiny_model), ModelConfig(), torch.float32)
    torch.manual_seed(1)
    model.resize_token_embeddings(model.config.vocab_size + padding, mean_resizing=False)
    with torch.no_grad():
        for parameter in model.parameters():
            parameter.add_(parameter.std() * torch.randn_like(parameter))
    model.save_pretrained(folder)
    return str(folder)


@pytest.fixture(scope="module")
def teacher(tiny_model, tmp_path_factory):
    return changed_model(tiny_model, tmp_path_factory.mktemp("teachers") / "padded", padding=64)


@pytest.fixture(scope="module")
def server(teacher, tmp_path_factory):
    command = [sys.executable, "-m", SERVER_MODULE, "--model", teacher, "--host", "127.0.0.1"]
    command += ["--dtype", "float32", "--enforce-eager", "--kv-cache-memory-bytes", str(2**27)]
    with serving([*command, "--distributed-executor-backend", "uni"], tmp_path_factory.mktemp("log") / "vllm") as url:
        yield url


class Gate(ThreadingHTTPServer):
    """Stands before the server, and can hang up on its callers as a server that has gone away does."""

    def __init__(self, url):
        self.upstream, self.scored, self.down_after, self.refusals, self.keys = (
            url.removesuffix("/v1"),
            0,
            math.inf,
            0,
            set(),
        )
        super().__init__(("127.0.0.1", 0), _Forward)
        self.url = f"http://127.0.0.1:{self.server_port}/v1"


class _Forward(BaseHTTPRequestHandler):
    def do_GET(self):
        gate, body = self.server, self.rfile.read(int(self.headers.get("content-length", 0)))
        gate.keys.add(self.headers["authorization"])
        if gate.scored >= gate.down_after and gate.refusals:
            gate.refusals -= 1
            return
        gate.scored += bool(body) and len(json.loads(body)["prompt"]) > 1
        headers = {"content-type": "application/json"}
        answer = httpx2.request(self.command, gate.upstream + self.path, content=body, headers=headers, timeout=120)
        self.send_response(answer.status_code)
        self.end_headers()
        self.wfile.write(answer.content)

    do_POST = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def gate(server):
    with Gate(server) as opened:
        threading.Thread(target=opened.serve_forever, daemon=True).start()
        yield opened
        opened.shutdown()


def targets(config, run_dir):
    """Returns a teacher actor's targets for two responses."""
    folder = models.resolve(models.TINY)
    rows = [Row(n, n + 1, [{"role": "user", "content": f"Why {n}?"}], "So.", ["So."]) for n in range(2)]
    made = [
        Trajectory(SampleInfo(SampleId(0, row), 0, len(ids), False, ""), np.array(ids, np.int32))
        for row, ids in enumerate([[11, 200, 35, 35, 9], [7]])
    ]
    options = role_options(config.plan, "teacher")
    actor = (
        ray.remote(TeacherActor)
        .options(**options)
        .remote(
            config.plan,
            folder,
            encode(config, folder, rows)[0],
            "teacher",
            str(run_dir),
            teacher_folders(config.plan, folder),
        )
    )
    try:
        return ray.get(actor.score.remote(made), timeout=300)[1:]
    finally:
        ray.kill(actor)


@pytest.mark.parametrize("divergence", ["forward", "sampled"])
def test_an_engine_and_a_server_give_the_targets_of_the_actor(divergence, teacher, server, make_config, tmp_path):
    keys = [f"distill.divergence={divergence}", f"distill.top_k={SERVER_LIMIT}"]
    ways = [f"teacher.path={teacher}"], [f"teacher.path={teacher}", "teacher.engine=vllm"], [f"teacher.path={server}"]
    wanted, *others = (targets(make_config(tmp_path, *keys, *way), tmp_path) for way in ways)

    assert [each.teacher_ids.shape for each in wanted] == [(n, 1 if divergence == "sampled" else 20) for n in (5, 1)]
    for found in others:
        for ours, theirs in zip(wanted, found, strict=True):
            assert (theirs.teacher_ids.dtype, theirs.teacher_logprobs.dtype) == (np.int32, np.float16)
            np.testing.assert_array_equal(theirs.teacher_ids, ours.teacher_ids)
            np.testing.assert_allclose(theirs.teacher_logprobs, ours.teacher_logprobs, atol=0.01)


def test_a_server_that_goes_away_is_waited_for_and_teaches_prompts_alone(gate, make_config, tmp_path, capsys):
    (tmp_path / "prompts.csv").write_text("prompt\n" + "".join(f"Count to {n}.\n" for n in range(12)))
    gate.down_after, gate.refusals = 1, 3
    keys = [f"teacher.path={gate.url}", f"data.train={tmp_path}/prompts.csv", "learner.epochs=1"]
    train(make_config(tmp_path / "run", *keys, "distill.divergence=reverse", "distill.tail_bucket=true"))
    printed, steps = " ".join(capsys.readouterr().out.split()), lines(tmp_path / "run" / "metrics.jsonl")

    assert gate.refusals == 0
    assert f"the server gives at most {SERVER_LIMIT} tokens" in printed
    assert printed.count("the training waits for it") == 1
    assert sorted(line["row"] for line in lines(tmp_path / "run" / "trace.jsonl")) == list(range(12))
    assert "lost" not in {event["what"] for event in lines(tmp_path / "run" / "events.jsonl")}
    assert all((step["sft_loss"], step["lambda"]) == (0, 1) and step["grad_norm"] > 0 for step in steps)


def test_a_server_gets_the_key_that_is_named_for_it(gate, make_config, tmp_path, monkeypatch):
    monkeypatch.setenv("TEACHER_KEY", KEY)
    preflight(make_config(tmp_path, f"teacher.path={gate.url}", "teacher.api_key_env=TEACHER_KEY"))

    assert gate.keys == {f"Bearer {KEY}"}


@pytest.mark.parametrize(
    ("ending", "keys", "said"),
    [
        ("/v1", ["model.path=HuggingFaceTB/SmolLM2-135M-Instruct"], "its model .*padded has another tokenizer"),
        ("/v1#other", [], "serves .*padded; end the URL with #MODEL"),
        ("", [], "HTTP 404.*the URL mostly ends with /v1"),
    ],
)
def test_a_server_that_cannot_teach_is_refused_before_anything_starts(
    ending, keys, said, server, make_config, tmp_path
):
    with pytest.raises(ModelError, match=f"teacher.path=http.*: {said}"):
        preflight(make_config(tmp_path, f"teacher.path={server.removesuffix('/v1')}{ending}", *keys))


def test_a_server_that_is_not_there_at_the_start_is_named(gate, make_config, tmp_path):
    gate.down_after, gate.refusals = 0, 1
    with pytest.raises(ModelError, match=r"does not answer .*; start it, or correct the URL"):
        preflight(make_config(tmp_path, f"teacher.path={gate.url}"))


def test_a_student_with_the_larger_head_trains_and_the_actors_have_names(
    teacher, tiny_model, make_config, tmp_path, socket_path
):
    keys = [f"model.path={teacher}", f"teacher.path={tiny_model}", "distill.divergence=sampled", "learner.max_steps=3"]
    names = []

    def look(_):
        names.extend(actor["name"] for actor in ray.util.list_named_actors(all_namespaces=True))

    with Listener(socket_path, once("learner-0", "forward", 1), look):
        train(make_config(tmp_path, *keys))

    assert {"rollout-0", "teacher-0"} <= {name.partition(" #")[0] for name in names}
    assert [0 < step["kl_loss"] < 1000 for step in lines(tmp_path / "metrics.jsonl")] == [True] * 3


def test_two_domains_have_their_own_teachers_shares_and_lines(teacher, gate, make_config, tmp_path):
    for name, count in (("sums", 9), ("law", 3), ("sums_test", 2), ("law_test", 3)):
        rows = [{"prompt": f"{name} {n}?", "answer": "Yes." if name != "sums" or n % 2 else None} for n in range(count)]
        (tmp_path / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    domains = {
        name: {
            "train": f"{tmp_path}/{name}.jsonl",
            "test": f"{tmp_path}/{name}_test.jsonl",
            "teacher": own,
            "share": 0.5,
        }
        for name, own in (("sums", teacher), ("law", gate.url))
    }
    keys = [
        f"run.dir={tmp_path / 'run'}",
        f"data.domains={json.dumps(domains)}",
        "run.baselines=[]",
        "refine.gap=false",
    ]
    keys += ["distill.rehearsal={rows: 2, count: 4, prompts: builtin, kind: replay_kl, max_new_tokens: 8}"]
    keys += ["eval.ifeval_rows=0", "eval.facts_rows=0", "rollout.threads=1", "teacher.threads=1", "learner.threads=1"]
    report = run(settings.load("smoke", keys))
    trace, first = lines(tmp_path / "run" / "trace.jsonl"), lines(tmp_path / "run" / "metrics.jsonl")[0]
    scores = json.loads((tmp_path / "run" / "eval.json").read_text())["methods"]["raft"]["domains"]

    assert gate.scored == 3
    assert [sum(first <= line["row"] < end for line in trace) for first, end in ((0, 9), (9, 12))] == [6, 6]
    assert first["rehearsal_kl"] < 1e-3 < first["kl_loss"], "only the rehearsal has the student's original as teacher"
    assert {name: part["n"] for name, part in scores.items()} == {"sums": 2, "law": 3}
    assert all(f"Accuracy on {name}" in report.read_text() for name in scores)
