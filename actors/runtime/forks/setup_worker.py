"""In the place of Ray's script of this name: sets a worker's environment variables, without importing Ray for it.

The file's name matters: raylet leaves a script of another name out of its commands.
"""

import json
import os
import re
import shlex
import sys

CONTEXT = "--serialized-runtime-env-context="


def _set_up(arguments: list[str]) -> None:
    import worker_proxy  # This script's folder is on the path.

    given = next((one.removeprefix(CONTEXT) for one in arguments if one.startswith(CONTEXT)), "")
    context = json.loads(given or "{}")
    for name, value in (context.get("env_vars") or {}).items():
        os.environ[name] = re.sub(r"\$\{[A-Z0-9_]+\}", "", os.path.expandvars(value))
    match prefix := context.get("command_prefix") or []:
        case ["cd", folder, "&&"]:  # the working directory of a job
            os.chdir(*shlex.split(folder))
            prefix = []
    if prefix or context.get("py_executable", sys.executable) != sys.executable:
        script = os.environ[worker_proxy.SCRIPTS_VARIABLE] + "/setup_worker.py"
        os.execv(sys.executable, [sys.executable, script, *arguments])
    _, *command = (one for one in arguments if not one.startswith((CONTEXT, "--language=")))
    worker_proxy.run_worker(command)


if __name__ == "__main__":
    _set_up(sys.argv[1:])
