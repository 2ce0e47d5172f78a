"""Ctrl-C and SIGTERM at a command: which status, how many lines, and what of the command still runs."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

LINE = "interrupted; go on with --resume\n"

PROGRAM = """
import json, os, signal, sys, time
import typer
from raft_ray.cli import app
from raft_ray.system.interrupts import interrupts

def send(number):
    os.kill(os.getpid(), number)

folder, cases = sys.argv[1], json.loads(sys.argv[2])
for case, inside in enumerate(cases):
    if os.fork() == 0:
        for descriptor, end in ((1, "output"), (2, "errors")):
            os.dup2(os.open(f"{folder}/{case}.{end}", os.O_CREAT | os.O_WRONLY), descriptor)
        break
    print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
else:
    sys.exit()

@app.command()
def work(resume: bool = False):
    try:
        # CPython takes an interrupt that leaves exec() of a string for unhandled, and may end by SIGINT for it.
        exec(compile(inside, "<case>", "exec"))
        print("went on", flush=True)
    finally:
        print("ended in order", flush=True)

sys.argv = ["raft-ray", "work"]
app()
"""


REPLACED = """signal.signal({name}, lambda *_: sys.exit(0))
interrupts.install()
send({name})"""
UNREAD = "reader, writer = os.pipe()\nos.close(reader)\nos.dup2(writer, 2)\n"
LOSSES = {
    "a library": "try:\n    send(signal.SIGTERM)\nexcept BaseException:\n    pass",
    "a weak reference's callback": "kept = weakref.ref(lambda: 0, lambda _: send(signal.SIGTERM))",
    "a destructor": "type('Gone', (), {'__del__': lambda _: send(signal.SIGTERM)})()",
}
CASES = {
    "Ctrl-C": ("send(signal.SIGINT)", 130, "ended in order\n"),
    "SIGTERM": ("send(signal.SIGTERM)", 143, "ended in order\n"),
    "Ctrl-C while a call waits": (
        "import threading\nthreading.Timer(0.2, send, [signal.SIGINT]).start()\nthreading.Event().wait(50)",
        130,
        "ended in order\n",
    ),
    "Ctrl-C of which something else comes": (
        "try:\n    send(signal.SIGINT)\nfinally:\n    raise OSError('a consequence')",
        130,
        "ended in order\n",
    ),
    "Ctrl-C that a library swallows": (
        "try:\n    send(signal.SIGINT)\nexcept BaseException:\n    pass",
        130,
        "went on\nended in order\n",
    ),
    **{
        f"a signal that is lost in {where}": (f"import weakref\n{lose}\ntime.sleep(50)", 143, "ended in order\n")
        for where, lose in LOSSES.items()
    },
    "ending that takes seconds": (
        "try:\n    send(signal.SIGINT)\nfinally:\n    time.sleep(1.5)\n    print('cleared up')",
        130,
        "cleared up\nended in order\n",
    ),
    "an interpreter that takes seconds to end": (
        "import atexit\natexit.register(lambda: time.sleep(1.5) or print('cleared up'))\nsend(signal.SIGINT)",
        130,
        "ended in order\ncleared up\n",
    ),
    "SIGINT after a library's own handler": (REPLACED.format(name="signal.SIGINT"), 130, "ended in order\n"),
    "SIGTERM after a library's own handler": (REPLACED.format(name="signal.SIGTERM"), 143, "ended in order\n"),
    "a second Ctrl-C": (
        "try:\n    send(signal.SIGINT)\nfinally:\n    send(signal.SIGINT)\n    time.sleep(50)",
        130,
        "",
    ),
    "SIGTERM after SIGINT": (
        "try:\n    send(signal.SIGINT)\nfinally:\n    send(signal.SIGTERM)\n    time.sleep(50)",
        130,
        "",
    ),
    "SIGTERM to a local Ray as well, which ends this process": (
        "try:\n    send(signal.SIGTERM)\nfinally:\n"
        f"    for _ in range(500):\n        time.sleep(0.02 * (os.fstat(2).st_size < {len(LINE)}))\n    os._exit(1)",
        1,
        "",
    ),
    "ending that hangs": (
        "import raft_ray.system.interrupts as module\nmodule.LIMIT = 0.2\n"
        "try:\n    send(signal.SIGINT)\nfinally:\n    time.sleep(50)",
        130,
        "",
    ),
    "ending that waits for a checkpoint": (
        "import raft_ray.system.interrupts as module\nmodule.LIMIT, interrupts.grace = 0.2, 50\n"
        "try:\n    send(signal.SIGINT)\nfinally:\n    time.sleep(1.5)",
        130,
        "ended in order\n",
    ),
    "unread: Ctrl-C has ended tee too": (f"{UNREAD}send(signal.SIGINT)", 130, "ended in order\n"),
    "unread: a second signal": (
        f"{UNREAD}try:\n    send(signal.SIGINT)\nfinally:\n    send(signal.SIGINT)\n    time.sleep(50)",
        130,
        "",
    ),
    "ignored by the shell that started it": (
        "signal.signal(signal.SIGINT, signal.SIG_IGN)\ninterrupts.install()\nsend(signal.SIGINT)",
        0,
        "went on\nended in order\n",
    ),
}


@pytest.fixture(scope="module")
def ended(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[int, str, str]]:
    """By case: status, output and errors of its command, each a fork of one process that has imported all of it."""
    folder = tmp_path_factory.mktemp("ended")
    command = [sys.executable, "-c", PROGRAM, str(folder), json.dumps([inside for inside, *_ in CASES.values()])]
    statuses = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True).stdout.split()
    texts = [[Path(folder, f"{case}.{end}").read_text() for end in ("output", "errors")] for case in range(len(CASES))]
    return {case: (int(status), *said) for case, status, said in zip(CASES, statuses, texts, strict=True)}


@pytest.mark.parametrize("case", CASES)
def test_a_signal_ends_a_command_with_its_status_and_one_line(
    case: str, ended: dict[str, tuple[int, str, str]]
) -> None:
    _, status, output = CASES[case]
    assert ended[case] == (status, output, LINE if status and not case.startswith("unread") else "")
