"""Submits a run to a Ray cluster, follows its log, and exits with status 0 if it succeeds.

    export RAY_ADDRESS=http://HEAD:8265 RAY_AUTH_MODE=token
    python examples/submit_job.py cluster data.train=/shared/train.jsonl run.dir=/shared/runs/first

raft-ray must be installed on every node, and the paths are the cluster's.
"""

import asyncio
import shlex
import sys
import time

from ray.job_submission import JobStatus, JobSubmissionClient


async def follow(client: JobSubmissionClient, job: str) -> None:
    async for text in client.tail_job_logs(job):
        print(text, end="", flush=True)


client = JobSubmissionClient()
job = client.submit_job(
    entrypoint=shlex.join(["python", "-m", "raft_ray", "run", *sys.argv[1:]]),
    # Lets `ray job stop` wait for the run's checkpoint.
    runtime_env={"env_vars": {"RAY_JOB_STOP_WAIT_TIME_S": "3600"}},
)
asyncio.run(follow(client, job))
while not (status := client.get_job_status(job)).is_terminal():  # The log may break off before the job ends.
    time.sleep(5)
print(f"{job}: {status}")
sys.exit(status is not JobStatus.SUCCEEDED)
