"""A stream is a set of examples with one loss, and a method is a table of streams.

    L = Σ over streams (cross-entropy weight · cross-entropy of the answers + KL weight · KL on the responses)

`METHODS` has each method's own streams. `raft_ray.config.training_plan` gives them their sizes and adds the streams
that a config turns on, and `raft_ray.synthesis` writes the examples of all streams but the user's table. The trainer
reads a stream's properties, and uses its name only to label metrics.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

DOMAIN = "domain"
"""The name of the stream of the user's table."""


class Method(StrEnum):
    """What is trained (`distill.method`)."""

    sft = "sft"
    """Cross-entropy on the gold answers: no rollouts, no teacher."""
    replay = "replay"
    """InstructReplay (arXiv 2611.32918): `sft`, plus the original model's KL on its stored replies to general prompts.
    Unless you set them, `distill.temperature` is 1, and `distill.rehearsal` has `kind=replay_kl`, `weight=0.25` and as
    many `rows` as the batch."""
    sdft = "sdft"
    """Cross-entropy on the model's own accepted rewrites (stage 1 without fusion): no rollouts, no teacher."""
    opd = "opd"
    """On-policy distillation: as `raft`, but the teacher does not see the answer."""
    raft = "raft"
    """Cross-entropy on the fused answers plus answer-conditioned on-policy distillation."""
    sft_plus = "sft_plus"
    """What the preset `auto` sets if it takes neither of RAFT's stages: `sft`, beside the streams that it adds."""
    sdft_plus = "sdft_plus"
    """What the preset `auto` sets if it takes stage 1 alone: cross-entropy on the fused answers, beside the streams
    that it adds."""

    @property
    def key(self) -> str:
        """The name of the method's model in `eval.json`, in `compare.methods` and in Python.

        It is `raft` for whatever `auto` has made of RAFT, so that a program need not know that choice.
        """
        return Method.raft.value if self in (Method.sft_plus, Method.sdft_plus) else self.value

    @property
    def spec(self) -> MethodSpec:
        return METHODS[self]


class Target(StrEnum):
    """Which answer the cross-entropy is taken on (`distill.target`)."""

    auto = "auto"
    """The method's own: `sft` gold, `sdft` rewrite, `opd` and `raft` fused."""
    gold = "gold"
    rewrite = "rewrite"
    fused = "fused"


class Response(StrEnum):
    """The source of the response that the teacher scores for the KL."""

    none = "none"
    """The example never goes to the teacher."""
    stored = "stored"
    """The example's own answer."""
    sampled = "sampled"
    """The student samples it anew each time."""


class Divergence(StrEnum):
    """The distance between the teacher's next-token distribution q and the student's p (`distill.divergence`)."""

    forward = "forward"
    """The paper's KL(q ‖ p). The student covers all that the teacher may say, which transfers facts best."""
    reverse = "reverse"
    """KL(p ‖ q). The student gives up the tokens that the teacher finds unlikely."""
    jsd = "jsd"
    """The Jensen-Shannon divergence, which is symmetric and at most log 2."""
    sampled = "sampled"
    """The reverse KL, estimated from the sampled token alone at temperature 1. The teacher sends one number per
    token."""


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
    teacher_reads_answer: bool = False
    """The teacher reads the example's answer before it scores the response."""
    cross_entropy: float = 1.0
    """The weight of the cross-entropy on the answers."""
    kl: float = 0.0
    """The weight of the KL on the responses."""
    balanced: bool = False
    """The weight of the KL is the balancer's λ instead. This is true of the user's table alone."""
    divergence: Divergence = Divergence.forward
    tail_bucket: bool = False
    """The divergence has one more outcome, for all tokens outside the teacher's top K."""
    holds_to_original: bool = False
    """The original model scores the responses, even if another teacher is named."""
    lacks_answers: bool = False
    """Some examples are prompts alone, so that the cross-entropy cannot balance the KL."""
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


REHEARSED = Stream(name="rehearsal", response=Response.stored, measures_drift=True)
"""The stream of general prompts, with the original model's own replies."""


@dataclass(frozen=True)
class MethodSpec:
    """Everything in which one method differs from another."""

    label: str
    """Its name in reports."""
    target: Target
    """The answers on which it takes the cross-entropy."""
    table: Stream = TABLE
    rehearsal: Stream | None = None
    """The stream that has one example for each row of the table, if the method has one."""

    @property
    def samples(self) -> bool:
        """Whether the student samples a response to each row, which a teacher scores."""
        return self.table.response is Response.sampled

    @property
    def has_plain_teacher(self) -> bool:
        """Whether the method has a teacher that reads the student's prompt, without being shown the answer."""
        return self.samples and not self.table.teacher_reads_answer


METHODS = {
    Method.sft: MethodSpec("SFT", Target.gold),
    Method.replay: MethodSpec("Replay", Target.gold, rehearsal=REHEARSED.holding(0.25)),
    Method.sdft: MethodSpec("SDFT", Target.rewrite),
    Method.opd: MethodSpec("OPD", Target.fused, replace(TABLE, response=Response.sampled)),
    Method.sft_plus: MethodSpec("SFT+", Target.gold),
    Method.sdft_plus: MethodSpec("SDFT+", Target.fused),
    Method.raft: MethodSpec("RAFT", Target.fused, replace(TABLE, response=Response.sampled, teacher_reads_answer=True)),
}
"""A new method is a member of `Method` and a line here."""

METHOD_KEYS = list(dict.fromkeys(method.key for method in Method))
"""The methods that can be baselines or rows of a comparison."""


def training_label(distill: Mapping[str, Any]) -> str:
    """Returns the name of what a config's section `distill` trains. Only a run with both stages is called RAFT.

    Example:
        >>> training_label({"method": "raft", "rewordings": 6}), training_label({"method": "raft", "target": "gold"})
        ('RAFT+', 'RAFT stage 2')
    """
    method = Method(distill["method"])
    if method is not Method.raft:
        return method.spec.label
    is_refined = distill.get("target") != Target.gold
    is_distilled = (distill.get("balance"), distill.get("fixed_lambda")) != ("fixed", 0)
    has_additions = distill.get("rewordings") or (distill.get("rehearsal") or {}).get("rows")
    if is_distilled:
        return ("RAFT+" if has_additions else "RAFT") if is_refined else "RAFT stage 2"
    if has_additions:
        return (Method.sdft_plus if is_refined else Method.sft_plus).spec.label
    return "RAFT stage 1" if is_refined else "SFT with λ = 0"
