"""The command line: reads the config, refuses what cannot work, hands over to `actors`, and ends with an exit code.

Every error that a user can mend is one line on stderr; only defects show a traceback. Exit codes: 0 done,
1 the run failed (or `doctor` found a fault), 2 config, data or model cannot be used, 130 interrupted.
Ray, vLLM and torch are imported inside the commands that need them, so that `--help` answers at once.
"""

# Each module adds its command, in the order of --help.
from raft_ray.cli import run, chat, serve, refine, export, train, compare, evaluate, report  # isort: skip
from raft_ray.cli import prepare, show_config, show_prompts, status, scale, doctor  # isort: skip
from raft_ray.cli.app import app

__all__ = ["app"]
