"""Lets `torch.load` read the checkpoints of format 1, into which Python 3.11.2 pickled the ZeRO stage by `getattr`."""

import pickle
from collections.abc import Callable
from enum import Enum
from typing import Any


def stage_reader(stages: type[Enum]) -> tuple[Callable[[Any, str], Enum], str]:
    """Returns an entry for `torch.serialization.safe_globals` that stands in for `getattr`, on `stages` alone."""

    def read(enum: Any, name: str) -> Enum:
        if enum is not stages:
            raise pickle.UnpicklingError("a checkpoint may not call getattr")
        return stages[name]

    return read, "builtins.getattr"
