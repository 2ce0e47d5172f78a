"""Describes what earlier releases stored, so that their run folders can be read. `actors.migration` converts them.

```
formats.py          the format number of a run folder
old_keys.py         the keys of a stored config that were renamed
removed_keys.py     the keys that no longer exist, and the nearest settings of today
added_keys.py       what earlier releases did in place of newer keys
old_models.py       the built-in model of the first release
old_evaluations.py  the fields in which stored evaluations differ from today's
old_pickles.py      what the first release's checkpoints need to be loaded
old_fields.py       renamed files
```

Every package may import this one.
"""
