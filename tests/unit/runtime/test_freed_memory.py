"""Memory that a process has freed goes back to the system after long work, or when memory is short."""

import os
import subprocess
import sys

import pytest

from actors.runtime.cpu_settings import cpu_environment

AFTER_LONG_WORK = """
import psutil
from actors.runtime import freed_memory

for freed_memory.LONG_SECONDS in (60, 0):
    with freed_memory.released_if_long():
        b"x" * (2**28 + len(__name__))
    print(psutil.Process().memory_info().rss)
"""
WHEN_SHORT = """
import psutil
from actors.runtime import freed_memory

for free in (50, 10):
    freed_memory.memory = lambda: (100, free)
    b"x" * (2**28 + len(__name__))
    freed_memory.release_if_short()
    print(psutil.Process().memory_info().rss)
"""


@pytest.mark.parametrize("program", [AFTER_LONG_WORK, WHEN_SHORT], ids=["long work", "short of memory"])
def test_pages_are_given_back_only_when_that_pays(program):
    variables = os.environ | cpu_environment(keep_memory=True)
    kept, released = map(int, subprocess.check_output([sys.executable, "-c", program], env=variables).split())

    assert kept - released > 2**27
