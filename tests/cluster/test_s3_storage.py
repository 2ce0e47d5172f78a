"""`run.storage=s3://...` against a MinIO server on loopback (`make s3-server`)."""

import os
import secrets
import shutil
import signal
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from http_status import free_port
from interrupting import begun, interrupted, outliving
from listener import Listener, once
from pyarrow.fs import S3FileSystem
from run_files import outcome
from tenacity import retry, stop_after_delay, wait_fixed

from actors.distill.storage import locate
from raft_ray.config import settings


@pytest.fixture
def secret(tmp_path, monkeypatch):
    """The key of a server with the bucket `runs`, which the environment names."""
    address, key = f"127.0.0.1:{free_port()}", secrets.token_hex(16)
    variables = {"ENDPOINT_URL": f"http://{address}", "ACCESS_KEY_ID": "tests", "SECRET_ACCESS_KEY": key}
    for name, value in (variables | {"DEFAULT_REGION": "us-east-1", "EC2_METADATA_DISABLED": "true"}).items():
        monkeypatch.setenv(f"AWS_{name}", value)
    options = {"ROOT_USER": "tests", "ROOT_PASSWORD": key, "BROWSER": "off", "UPDATE": "off"}
    server = subprocess.Popen(
        [
            shutil.which("minio") or f"{sys.prefix}/s3/bin/minio",
            "server",
            "--quiet",
            "--address",
            address,
            tmp_path / "s3",
        ],
        env=os.environ | {f"MINIO_{name}": value for name, value in options.items()} | {"HOME": str(tmp_path)},
    )
    try:
        files = S3FileSystem(endpoint_override=f"http://{address}", region="us-east-1", allow_bucket_creation=True)
        retry(stop=stop_after_delay(120), wait=wait_fixed(0.5), reraise=True)(files.create_dir)("runs")
        yield key
    finally:
        server.kill()
        server.wait()


@pytest.mark.timeout(1200)
def test_a_killed_driver_and_a_killed_learner_go_on_from_the_bucket(
    forks, undisturbed_run, secret, make_config, tmp_path, socket_path
):
    folder = tmp_path / "run"
    config = make_config(folder, "learner.max_steps=4", "learner.checkpoint_every=1", "run.storage=s3://runs/team")
    settings.save(config, tmp_path / "config.yaml")
    command = ["train", str(tmp_path / "config.yaml"), "--resume"]

    driver, left, _ = interrupted(command, socket_path, once("pipeline", "publish", 2), signal.SIGKILL, forked=True)
    assert driver.returncode == -signal.SIGKILL
    for process in outliving(left, seconds=1):  # As when a machine is lost. Ray's agents would stay for a minute.
        with suppress(psutil.NoSuchProcess):
            process.kill()
    assert 1 in locate(config, folder).steps()

    with Listener(socket_path, once("learner-0", "checkpoint", 4)) as listener:
        driver = begun(*command, socket=socket_path, forked=True)
        try:
            output, errors = driver.communicate(timeout=600)
        finally:
            driver.kill()

    assert driver.returncode == 0, output + errors
    assert [said["step"] for said in listener.heard if said["state"] == "begin"] in ([1, 3], [2, 3])
    assert outcome(folder) == outcome(undisturbed_run)
    assert locate(config, folder).steps() == [3, 4]
    assert not (folder / "checkpoints").exists()
    assert not [path for path in folder.rglob("*") if path.is_file() and secret.encode() in path.read_bytes()]
