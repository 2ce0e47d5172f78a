"""Refuses a run that cannot work, before anything starts.

config_checks.py  the config's values, and the files and packages that it names
preflight.py      the model and the rows
teachers.py       the teachers that are named, and their servers
notes.py          warnings about a run that can work
tolerated.py      warnings about doubtful settings that earlier releases ran
"""

from raft_ray.checks.config_checks import SHARED, check, check_values, needs_stage1
