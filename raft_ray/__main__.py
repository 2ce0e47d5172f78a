"""`python -m raft_ray` is `raft-ray`."""

from raft_ray.cli import app

app(prog_name="raft-ray")
