"""Memory that a process has freed goes back to the system after long work."""

import os
import subprocess
import sys

from actors.runtime.cpu_settings import cpu_environment

PROGRAM = """
import psutil
from actors.runtime import freed_memory

for freed_memory.LONG_SECONDS in (60, 0):
    with freed_memory.released_if_long():
        b"x" * (2**28 + len(__name__))
    print(psutil.Process().memory_info().rss)
"""


def test_only_long_work_gives_its_pages_back():
    variables = os.environ | cpu_environment(keep_memory=True)
    kept, released = map(int, subprocess.check_output([sys.executable, "-c", PROGRAM], env=variables).split())

    assert kept - released > 2**27
