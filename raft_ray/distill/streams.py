"""A stream is a set of examples with one loss, and a training is a table of streams.

    L = Σ over streams (cross-entropy weight · cross-entropy of the answers + KL weight · KL on the responses)

| stream | response | the teacher reads | cross-entropy | KL |
|---|---|---|---|---|
| the user's table, SFT and SDFT | none | | 1 | |
| the user's table, OPD | sampled | the prompt | 1 | λ |
| the user's table, RAFT | sampled | the prompt and the answer | 1 | λ |
| rehearsal | sampled or stored | the prompt | | w |
| neighbours, earlier rows | stored | the prompt | | w |

The trainer reads a stream's properties, and uses its name only to label metrics. `raft_ray.synthesis` writes the
examples of all streams but the table.
"""

from dataclasses import dataclass, replace

from raft_ray.config import Config, Response
from raft_ray.models.prompts import DOMAIN


@dataclass(frozen=True, kw_only=True)
class Stream:
    """Describes how a set of examples is batched, scored and weighted. Each of its losses is a mean over its rows."""

    name: str = ""
    rows: int = 0
    """The number of examples in a step, over all ranks. 0 turns the stream off."""
    every: int = 1
    """Only the first of this many steps has examples of the stream."""
    response: Response = Response.none
    max_new_tokens: int = 0
    """The token limit of a sampled response."""
    cross_entropy: float = 1.0
    """The weight of the cross-entropy on the answers."""
    kl: float = 0.0
    """The weight of the KL on the responses."""
    balanced: bool = False
    """The weight of the KL is the balancer's λ instead. This is true of the user's table alone."""
    front_load: float = 0.0
    """The share of a row's weight that favours its first tokens (`raft_ray.distill.losses.front_loaded`)."""
    teaches: bool = True
    """The stream teaches the student something new. Its inputs are the damping's free directions, its learned rows
    rest, and a training does not end early before one pass over it. Any other stream holds the student to what it
    does already: the damping protects its inputs."""
    stressed: bool = False
    """The damping protects the inputs of this holding stream more than those of others."""
    measures_drift: bool = False
    """Its KL at temperature 1 is the drift that the metrics and the brake read."""

    @property
    def scored(self) -> bool:
        """Whether the teacher scores a response to each example."""
        return self.response is not Response.none

    def holding(self, weight: float) -> Stream:
        """Returns a copy that holds the student: by the KL if it is scored, and otherwise by the cross-entropy."""
        cross_entropy, kl = (0.0, weight) if self.scored else (weight, 0.0)
        return replace(self, teaches=False, cross_entropy=cross_entropy, kl=kl)


TABLE = Stream(name=DOMAIN, balanced=True)
"""The stream of the user's table, as far as it is the same for all methods."""


def table_stream(config: Config) -> Stream:
    """Returns the stream of the user's table under the method of `config`."""
    stream = replace(TABLE, rows=config.learner.global_batch_size)
    if not config.uses_distillation:
        return stream
    if config.distill.off_policy:
        return replace(stream, response=Response.stored)
    return replace(stream, response=Response.sampled, max_new_tokens=config.rollout.max_new_tokens)
