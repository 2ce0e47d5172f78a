"""Tells the two kinds of entries in `eval.tasks` apart, without importing lm-eval."""


def is_task_file(name: str) -> bool:
    """Returns whether an entry is a user's own task file, and not the name of one of lm-eval's tasks."""
    return name.endswith((".yaml", ".yml"))
