"""The way users of a cluster take: `ray start --head`, then `ray job submit`, with token authentication."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from http_status import status_of
from listener import Listener, Said, once
from ray_head import BIN, ROOT, Head, running_head
from run_files import lines, outcome
from tenacity import retry, stop_after_delay, wait_fixed

from actors.distill.storage import locate
from raft_ray.config import Config, settings
from raft_ray.runs.records import steps_done
from raft_ray.system.announce import VARIABLE

OWN_METHOD = [
    *("distill.method=sft", "run.baselines=[]", "refine.enabled=false", "eval.enabled=false"),
    *(f"{role}.num_cpus=0.25" for role in ("rollout", "teacher", "learner")),
    "distill.loss=examples.own_method:focal",
    "distill.streams.plain={examples: 'examples.own_method:plain_words', rows: 2, kl: 0.5, max_new_tokens: 8}",
]


@pytest.fixture(scope="module")
def head(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Head]:
    with running_head(tmp_path_factory.mktemp("h")) as started:
        yield started


def test_the_dashboard_answers_nobody_without_the_token(head: Head) -> None:
    for path in ("/api/jobs/", "/api/v0/actors", "/api/cluster_status"):
        assert status_of(head.dashboard + path, None) == 401
        assert status_of(head.dashboard + path, "f" * 64) == 403
        assert status_of(head.dashboard + path, head.token) == 200


@pytest.fixture(scope="module")
def run_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("job") / "run"


@pytest.fixture(scope="module")
def jobs(head: Head, run_dir: Path, hub_model: str) -> dict[str, CompletedProcess[str]]:
    """What five jobs that run side by side have come to."""
    arguments = {
        "good": [f"model.path={hub_model}", "--run-dir", str(run_dir)],
        "own method": [*OWN_METHOD, "--run-dir", f"{run_dir}-own"],
        "bad config": ["learner.lrr=1"],
        "too large": ["rollout.actors=40", "--run-dir", f"{run_dir}-too-large"],
        "no memory": ["rollout.kv_cache_gib=100000", "--run-dir", f"{run_dir}-no-memory"],
    }
    with ThreadPoolExecutor() as pool:
        submitted = {
            name: pool.submit(head.submit, "run", "smoke", *own, timeout=560) for name, own in arguments.items()
        }
    return {name: job.result() for name, job in submitted.items()}


def test_a_submitted_job_runs_the_smoke_preset_to_its_report(
    jobs: dict[str, CompletedProcess[str]], run_dir: Path
) -> None:
    result = jobs["good"]
    assert result.returncode == 0, result.stdout + result.stderr
    assert "succeeded" in result.stdout
    assert "asks for no token" not in result.stdout
    assert "Weights of acme/tiny (nodes): 1/1" in result.stdout
    assert (run_dir / "report.html").stat().st_size > 10_000
    assert (run_dir / "model" / "model.safetensors").exists()
    evaluation = json.loads((run_dir / "eval.json").read_text())
    assert set(evaluation["methods"]) == {"base", "sft", "raft"}
    assert [json.loads(line)["step"] for line in (run_dir / "metrics.jsonl").read_text().splitlines()] == [0, 1, 2]


def test_a_job_trains_a_loss_and_a_sampled_stream_from_its_working_directory(jobs, run_dir):
    assert jobs["own method"].returncode == 0, jobs["own method"].stdout + jobs["own method"].stderr
    steps = lines(Path(f"{run_dir}-own", "metrics.jsonl"))

    assert len(steps) == 3
    for step in steps:
        assert (step["own_plain_rows"], step["kl_loss"]) == (2, None)
        assert step["own_plain_kl"] > 0
        assert step["loss"] == pytest.approx(step["sft_loss"] + 0.5 * step["own_plain_kl"])


def test_a_job_with_a_bad_config_fails_with_one_line_and_exit_code_2(jobs: dict[str, CompletedProcess[str]]) -> None:
    result = jobs["bad config"]
    assert result.returncode != 0
    assert "learner.lrr" in result.stdout
    assert "did you mean learner.lr" in result.stdout
    assert "exit code 2" in result.stdout
    assert "Traceback" not in result.stdout


def test_too_few_cpus_on_the_cluster_end_the_run_before_it_starts(jobs: dict[str, CompletedProcess[str]]) -> None:
    result = jobs["too large"]
    assert result.returncode != 0
    assert "the roles ask for 43 CPUs" in result.stdout
    assert "the cluster has 8" in result.stdout


def test_a_run_that_exceeds_the_memory_of_the_cluster_is_refused(jobs):
    assert jobs["no memory"].returncode != 0
    assert "the rollout engine does not fit" in jobs["no memory"].stdout


@pytest.mark.usefixtures("jobs")  # After which the cluster takes jobs.
def test_the_script_succeeds_with_its_job_alone_and_a_stopped_job_keeps_its_steps(
    head: Head, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    endless = ("distill.method=sft", "learner.max_steps=null", "learner.epochs=100000", "learner.checkpoint_every=0")
    config = make_config(run := tmp_path / "run", *endless)
    settings.save(config, tmp_path / "config.yaml")
    script, options = [ROOT / "cluster/submit.sh", tmp_path / "config.yaml"], {"env": head.environment, "text": True}
    bare = {name: value for name, value in head.environment.items() if name != "RAY_AUTH_MODE"}  # The script sets it.
    assert (
        subprocess.run([*script, "--help"], **options | {"env": bare}, capture_output=True, timeout=120).returncode == 0
    )
    with subprocess.Popen([*script, "--run-dir", run], **options, stdout=subprocess.PIPE) as following:
        job = next(found[1] for line in following.stdout if (found := re.search(r"ray job stop ([\w-]+)", line)))
        while following.poll() is None and not steps_done(run):
            time.sleep(0.2)
        subprocess.run([BIN / "ray", "job", "stop", job], **options, capture_output=True, timeout=120, check=True)
        assert "was stopped" in following.communicate(timeout=120)[0]
    assert following.returncode == 1
    assert locate(config, run).steps() == [steps_done(run)]


@pytest.mark.timeout(1200)
def test_a_job_whose_driver_is_killed_is_submitted_again_and_goes_on(
    head: Head, undisturbed_run: Path, make_config: Callable[..., Config], tmp_path: Path, socket_path: Path
) -> None:
    """On a cluster that outlives both jobs, with the same run folder. Until then Prometheus can follow it."""
    run = tmp_path / "run"
    settings.save(make_config(run, "learner.max_steps=4", "learner.checkpoint_every=2"), tmp_path / "config.yaml")
    arguments = ("train", str(tmp_path / "config.yaml"))

    @retry(wait=wait_fixed(1), stop=stop_after_delay(120), reraise=True)
    def check_gauges() -> None:
        last = json.loads((run / "metrics.jsonl").read_text().splitlines()[-1])
        gauges = head.gauges(run)
        assert gauges["ray_raft_step"] == last["step"] == 2
        assert "ray_raft_staleness_rows_0" not in gauges
        assert gauges["ray_raft_lambda"] == pytest.approx(last["lambda"])
        assert gauges["ray_raft_seconds_total"] == pytest.approx(last["seconds"]["total"])

    def kill(_: Said) -> None:
        check_gauges()
        os.kill(head.driver_pid(), signal.SIGKILL)

    with Listener(socket_path, once("learner-0", "forward", 3), act=kill) as listener:
        first = head.submit(*arguments, timeout=500, env_vars={VARIABLE: str(socket_path)})
    assert len(listener.killed) == 1
    assert first.returncode != 0
    assert "failed" in first.stdout + first.stderr
    assert not (run / "model").exists()
    second = head.submit(*arguments, "--resume", timeout=500)
    assert second.returncode == 0, (second.stdout + second.stderr)[-3000:]
    assert outcome(run) == outcome(undisturbed_run)


@pytest.mark.usefixtures("jobs")
def test_the_example_submits_a_job_and_follows_it(head, tmp_path):
    keys = ["smoke", "distill.method=sft", "eval.enabled=false", f"run.dir={tmp_path}/my run"]
    command = [BIN / "python", ROOT / "examples" / "submit_job.py", *keys]
    done = subprocess.run(command, env=head.environment, capture_output=True, text=True, timeout=500)

    assert done.returncode == 0, done.stdout + done.stderr
    assert f"Report: {tmp_path}/my run/report.html" in done.stdout
