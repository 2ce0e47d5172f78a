"""The earlier names of a run folder's files."""

OLD_FILES = {"quarantined.jsonl": "set_aside.jsonl"}
"""Files of a training, each with its name in format 1."""
