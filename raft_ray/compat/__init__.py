"""Keeps the configs, run folders and programs of earlier releases working. `docs/upgrading.md` is the user's view.

```
old_keys.py       renamed config keys and values
old_sections.py   the same on the classes of `raft_ray.config`
added_keys.py     what earlier releases did in place of newer keys
old_models.py     the built-in model of the first release
formats.py        the format number of a run folder
old_fields.py     fields of result files and of `status --json`
old_names.py      moved Python names
```

Every package may import this one. Conversions that need the other packages belong in `raft_ray.upgrade`.
"""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import moved_from

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
