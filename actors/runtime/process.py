"""Starts, names, times out and ends the actors that measure models, each in a process of its own.

with process("ScoreActor", ScoreActor, (folder, config, run_dir, name), options, timeout) as actor:
    sizes = actor.call("start", asked)
    actor.work("choose", sizes, lambda done, total: report("choices", done, total))
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import ray

from actors.runtime.cluster import here, named
from actors.runtime.remote import Limits, get, paced
from raft_ray.system.interrupts import interrupts


class Process:
    """Wraps a Ray actor's handle for blocking calls that have a timeout and name the actor (`who`) in errors."""

    def __init__(self, actor: Any, who: str, timeout: float) -> None:
        self.actor, self.who, self.timeout = actor, who, timeout

    def call(self, method: str, *arguments: Any) -> Any:
        """Calls an actor method and returns its result.

        Raises `Hung` on a timeout, `Died` if the process dies, and otherwise whatever the method raises.
        """
        return get(getattr(self.actor, method).remote(*arguments), self.timeout, self.who)

    def work(
        self,
        method: str,
        sizes: list[int],
        report: Callable[[int, int], None],
        limits: Limits | None = None,
    ) -> None:
        """Calls an actor method with each batch index in order, and reports progress.

        Args:
            sizes: the number of items in each batch.
            limits: timeouts learned from the same batches of earlier models, if all models take about as long.
        """
        for batch in range(len(sizes)):
            before = sum(sizes[:batch])
            report(before, sum(sizes))
            ref = getattr(self.actor, method).remote(batch)
            paced(limits or Limits(), f"{method} {batch}", ref, self.timeout, self.who)
        if sizes:
            report(sum(sizes), sum(sizes))


@contextmanager
def process(
    name: str, kind: type, arguments: tuple[Any, ...], options: dict[str, Any], timeout: float
) -> Iterator[Process]:
    """Starts an actor of class `kind`, yields it, and ends it after the block.

    Args:
        name: its name in messages, which add its node and process id.
        options: its resources and environment (`actors.runtime.cluster.actor_options`).
        timeout: seconds for its start, and for every call that has no limit of its own.

    Raises:
        RaftError: if it cannot be scheduled in time. The message names the resources that it needs.
    """
    remote: Any = ray.remote(kind)
    actor = remote.options(**options | named(name)).remote(*arguments)
    wants = f"{options['num_cpus']:g} CPUs and {options['num_gpus']:g} GPUs"
    who = f"{name} (not placed yet: it waits for {wants} on one node)"
    started = Process(actor, who, timeout)
    try:
        started.who = f"{name} on {started.call('__ray_call__', _place)}"
        yield started
    finally:
        try:
            # Wait until the process has ended, so that its memory is free; on Ctrl-C it is killed at once.
            if interrupts.received is None:
                ray.get(actor.__ray_terminate__.remote(), timeout=min(timeout, 30.0))
        except ray.exceptions.RayError:
            pass  # A normal exit also raises this. A hung process is killed below.
        finally:
            ray.kill(actor, no_restart=True)


def _place(_: Any) -> str:
    """Returns the calling actor's host and process id, for messages."""
    return f"node {here()} (pid {os.getpid()})"
