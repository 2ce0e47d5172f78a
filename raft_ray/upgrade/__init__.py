"""Converts the run folders and calls of earlier releases, for which it needs today's readers, models and actors.

```
migration.py            brings a run folder to today's format
format1.py              the step from format 1
format1_checkpoints.py  the checkpoints in that step
old_calls.py            adapters for old Python names whose arguments have changed
```

Only the entry points import this package. The tables and helpers that every package uses are in `raft_ray.compat`.
"""
