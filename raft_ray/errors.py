"""The errors a user meets, and the exit code each one ends the command line with.

Every message is one clear line that names the key, row, file, actor or node, and the fix. The command
line prints it without a traceback; anything that is not a `RaftError` is a defect and keeps its traceback.
"""


class RaftError(Exception):
    """A failure during a run that the user can understand: names actor, node and cause. Exit code 1."""

    exit_code = 1


class ConfigError(RaftError):
    """The configuration cannot work (unknown key, wrong type, contradiction, too few resources). Exit code 2."""

    exit_code = 2


class ResumeError(ConfigError):
    """A run's checkpoint or model does not match the current settings or rows. Its stored config is left unchanged."""


class DataError(RaftError):
    """A data set cannot be used (bad row, missing field, empty, unreadable). Exit code 2."""

    exit_code = 2


class ModelError(RaftError):
    """A model folder cannot be used (no tokenizer or chat template, pickled weights, other vocabulary). Exit code 2."""

    exit_code = 2


class TeacherAway(RaftError):
    """A teacher's server does not answer. A training waits for it."""


def first_line(error: BaseException) -> str:
    """Returns the first line of an exception's message, or its type name if the message is empty."""
    lines = str(error).strip().splitlines() or [type(error).__name__]
    # The hub's client says what is wrong after a status and a blank line.
    return lines[2] if " Client Error" in lines[0] and len(lines) > 2 else lines[0]
