"""`raft-ray doctor --gpu`: prints the results of `actors.self_test` as they come."""

import os
import shutil
import tempfile
from pathlib import Path

import typer
from rich.console import Console
from rich.progress import track
from rich.text import Text

from raft_ray.errors import ConfigError
from raft_ray.system.gpu_driver import find_driver, gpu_build_advice
from raft_ray.system.printable import plain, printable


def try_devices() -> None:
    """Runs every check that this machine allows. Exits with status 1, and keeps the logs, if one fails."""
    if os.environ.get("RAY_ADDRESS"):
        raise ConfigError("--gpu: tries this machine, and RAY_ADDRESS names a cluster; unset it")
    from actors.self_test import CHECKS, CheckStatus, run_checks
    from raft_ray.planning.placement import usable_machine

    console = Console(soft_wrap=True, emoji=False, highlight=False)
    gpus = len(usable_machine().gpus)
    driver = find_driver()
    if driver and gpus and driver.problem:
        console.print(f"The GPU build cannot run here: {plain(driver.problem)}.")
        raise typer.Exit(1)
    if driver and not gpus:
        console.print(f"The GPU is unused: {plain(gpu_build_advice())}.")
    console.print(f"GPUs that vLLM can use: {plain(gpus or 'none, so these results hold for the CPU only')}")
    colours = {CheckStatus.passed: "green", CheckStatus.failed: "red", CheckStatus.impossible: "yellow"}
    folder = Path(tempfile.mkdtemp(prefix="raft-ray-doctor-"))
    has_failed = False
    results = track(run_checks(gpus, folder), "checks", total=len(CHECKS), console=console, transient=True)
    for check, status, reason in results:
        if status is CheckStatus.failed:
            has_failed = True
            reason += f"; to avoid it, set {check.avoid}"
        detail = printable(f": {reason}") if reason else ""
        console.print(Text.assemble(check.name.ljust(27), (status, colours[status]), detail))
    if has_failed:
        console.print(f"Logs: {plain(folder)}")
        raise typer.Exit(1)
    shutil.rmtree(folder, ignore_errors=True)
