"""The kinds of text that a model writes before training."""

from raft_ray.config import Config
from raft_ray.synthesis.earlier_rows import EARLIER_ROWS
from raft_ray.synthesis.interface import TextKind
from raft_ray.synthesis.neighbours import NEIGHBOURS
from raft_ray.synthesis.rehearsal_writer import REHEARSAL
from raft_ray.synthesis.rewording import REWORDINGS

TEXT_KINDS: list[TextKind] = [REHEARSAL, NEIGHBOURS, EARLIER_ROWS, REWORDINGS]
"""Rows are encoded in this order, on which the checkpoints of stored runs depend."""


def wanted_kinds(config: Config) -> list[TextKind]:
    """Returns the kinds of texts that a training with `config` uses."""
    return [kind for kind in TEXT_KINDS if kind.is_wanted(config)]
