"""`python with_forks.py MODULE ARGUMENTS` runs a module whose Ray takes its workers from the test process's server."""

import os
import runpy
import sys
from pathlib import Path

from actors.runtime.forks import SOCKET_VARIABLE, workers_from
from actors.runtime.forks.preload import quicken_exports

if __name__ == "__main__":
    del sys.argv[0]
    quicken_exports()
    with workers_from(Path(os.environ[SOCKET_VARIABLE])):
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
