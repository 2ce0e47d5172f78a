"""Keeps the configs, run folders and programs of earlier releases working. `docs/upgrading.md` is the user's view.

```
old_keys.py       renamed config keys and values
old_sections.py   the same on the classes of `raft_ray.config`
added_keys.py     what earlier releases did in place of newer keys
tolerated.py      doubtful settings that earlier releases ran, and that get a warning
old_models.py     the built-in model of the first release
formats.py        the format number of a run folder
migration.py      brings a run folder to today's format; format1.py is the step from format 1
old_fields.py     fields of result files and of `status --json`
old_names.py      moved Python names; old_calls.py serves those whose arguments have changed
```

Other packages call into this one. Only the migration and `old_calls` import their heavy parts in return.
"""
