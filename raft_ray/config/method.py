"""Section `distill`: what stage 2 computes. The processes that compute it are in `training`."""

from dataclasses import dataclass, field
from enum import StrEnum

from raft_ray.config.kinds import (
    DecayRate,
    EntryName,
    Fraction,
    ImportPath,
    NonNegativeFloat,
    NonNegativeInt,
    PositiveFloat,
    PositiveInt,
)
from raft_ray.config.streams import Divergence, Method, Response, Target

BUILTIN = "builtin"
"""The value of `distill.rehearsal.prompts` for the shipped prompts."""


class Loss(StrEnum):
    """The supervised loss on answer tokens (`distill.loss`). The weights are constants for the gradient."""

    ce = "ce"
    """Cross-entropy, `-log p_t`."""
    dft = "dft"
    """DFT (arXiv 2508.05629): weighted by the token's own probability, `-p_t log p_t`."""
    eaft = "eaft"
    """EAFT (arXiv 2601.02151): weighted by the entropy of the student's 20 likeliest tokens, renormalised, over its
    largest value: `-H_t / ln 20 · log p_t`. (The authors' code divides by 3.)"""


class Balance(StrEnum):
    """Where λ of `L = L_SFT + λ L_KL` comes from (`distill.balance`)."""

    ema = "ema"
    """Eqs. 11-12: the ratio of the two losses' bias-corrected moving averages."""
    fixed = "fixed"
    """λ is the constant `distill.fixed_lambda`."""


class RehearsalKind(StrEnum):
    """Whose answers to general prompts are learned from, and how (`distill.rehearsal.kind`)."""

    rollout = "rollout"
    """The student's: the KL of the original model's next tokens to the student's, on-policy."""
    replay = "replay"
    """The original model's, written once into `rehearsal.jsonl` at `rollout.temperature`: `distill.loss`, without
    rollouts or a teacher. For methods that have none either."""
    replay_kl = "replay_kl"
    """The same answers, off-policy: the KL of the original model's next tokens to the student's on them."""


@dataclass
class RehearsalConfig:
    """Rows of a second kind: general prompts, to which the student's answers shall stay as they were."""

    rows: NonNegativeInt = 0
    """General prompts per step, beside `learner.global_batch_size`. The student answers them, and the original model,
    which reads the same, scores the answers: KL alone, with any method. 0 is off."""
    every: PositiveInt = 1
    """Rehearse once in this many steps, so that the other steps do not wait for long general answers. The rehearsal
    weight is multiplied by this number, though `learner.grad_clip` undoes part of that."""
    kind: RehearsalKind = RehearsalKind.rollout
    prompts: str = "self"
    """`self`: the original model writes them, once, into `rehearsal.jsonl` of the run folder. `builtin`: the 260
    prompts that come with raft-ray. Else a source of the kinds that `data.train` takes, with fields of the usual names:
    the prompts of its first `count` rows."""
    split: str = "train"
    """The split of `prompts`, where that is a data set or a folder."""
    count: PositiveInt = 1000
    """The number of rehearsal prompts; each is answered once before any is answered again."""
    forms: Fraction = 0.5
    """Share of the prompts that also ask for a form: a list, JSON, a title, letter case, length, a language, .."""
    max_new_tokens: PositiveInt = 128
    """The token limit of an answer: general ones are longer than most of a domain's."""
    weight: PositiveFloat = 2.0
    """w of `L = L_SFT + λ L_KL + w L_rehearsal`, which does not fall with λ as the domain is learned."""
    front_load: Fraction = 0.0
    """Share of a row's weight in L_rehearsal that its t-th token gets in proportion to 1/t; the rest is spread evenly.
    A domain of short answers changes how answers begin, which a mean over a long answer hardly sees: try 0.5 there."""
    max_drift: PositiveFloat | None = None
    """While the recent drift of the rehearsed rows is above this many nats per token, the learning rate is lowered in
    proportion, and the run says so. Null is off."""


@dataclass
class NeighboursConfig:
    """Rehearsal of short questions that the table does not answer, whose answers shall stay as they were."""

    rows: NonNegativeInt = 0
    """Neighbours per step. The original model writes and answers them before training, and `neighbours.jsonl` lists
    them. 0 is off."""
    count: NonNegativeInt = 128
    """The questions that are spread over the table's rows. Among facts, up to three quarters as many follow in the
    forms that the model answers surely. Set 0 for a skill, which shall carry over to new inputs."""
    general: NonNegativeInt | None = None
    """How many of the shipped general-knowledge questions are rehearsed among them; null takes all."""
    weight: PositiveFloat = 1.0
    """The weight of their loss, which is the KL to the original model, or the cross-entropy in a run without a
    teacher."""
    front_load: Fraction = 0.0
    """As `distill.rehearsal.front_load`. The first tokens decide whether an answer takes the form of a training row."""


@dataclass
class DampingConfig:
    """Restricts updates to input directions that the table uses and rehearsed text does not."""

    rank: NonNegativeInt = 0
    """The number of input directions to which each layer's update is confined: those that the table uses and rehearsed
    text does not. Only the upper MLPs' output matrices are trained then, or the layers of `learner.lora`. It needs
    rehearsal. 0 is off."""


@dataclass
class PoolConfig:
    """Messages within an FAQ's domain, each trained on the first tokens of a row's answer or of `distill.refusal`."""

    rows: NonNegativeInt = 0
    """Messages per step. `pool.jsonl` lists them. It needs `distill.rewordings`. 0 is off."""
    count: NonNegativeInt = 900
    """The messages that are written without a row in view. The rows' own messages and keywords join them."""
    weight: PositiveFloat = 1.0
    """The weight of their cross-entropy, beside 1 for the rows' whole answers."""


@dataclass
class StreamConfig:
    """A stream of the user's own, whose examples are trained beside the table's."""

    examples: ImportPath | None = None
    """The function that writes the examples, as in `my_module:name`. It is required."""
    rows: NonNegativeInt = 4
    """The examples per step. 0 is off."""
    cross_entropy: NonNegativeFloat = 0.0
    """The weight of `distill.loss` on the examples' answers."""
    kl: NonNegativeFloat = 0.0
    """The weight of the KL from the teacher. Above 0, the run starts a teacher, whatever its method is."""
    sampled: bool = True
    """The KL is taken on a response that the student samples, for which the run starts rollouts. With false, it is
    taken on the example's answer."""
    max_new_tokens: PositiveInt = 128
    """The token limit of a sampled response."""
    teaches: bool | None = None
    """The stream teaches something new, rather than holding the student to what it does. The damping frees the inputs
    of a teaching stream and protects the others. Null is true if the stream has a cross-entropy."""

    @property
    def response(self) -> Response:
        if not (self.rows and self.kl):
            return Response.none
        return Response.sampled if self.sampled else Response.stored


@dataclass
class DistillConfig:
    """Section `distill`: the method, its losses and their balance (Eqs. 5-12)."""

    method: Method = Method.raft
    target: Target = Target.auto
    loss: Loss | ImportPath = Loss.ce
    """The loss on answer tokens: one of these, or [your own](methods.md#your-own-stream-or-loss), as in
    `my_module:name`."""
    temperature: PositiveFloat = 1.5
    """The softmax temperature T of teacher and student in the KL (Eqs. 8-10)."""
    top_k: PositiveInt = 512
    """K: how many of the teacher's tokens carry the target."""
    divergence: Divergence = Divergence.forward
    """The divergence on the training rows. Rehearsal keeps the forward KL."""
    tail_bucket: bool = False
    """Treat all tokens outside the teacher's top K as one more outcome. Otherwise both distributions are renormalised
    over the top K, as in the paper."""
    balance: Balance = Balance.ema
    ema_beta: DecayRate = 0.9
    """β of the losses' moving averages."""
    fixed_lambda: NonNegativeFloat = 1.0
    """λ of `distill.balance=fixed`, and of a table with prompts that have no answer. 0 trains without distillation."""
    max_lambda: PositiveFloat | None = None
    """Cap on λ: a student close to its teacher has a KL near 0, and the ratio explodes. Null is no cap."""
    off_policy: bool = False
    """The KL is taken on the answer's own tokens, which nobody samples. It needs `opd` or `teacher.reference=context`.
    With `opd` on gold answers, `loss=dft` and a fixed λ, it is ASFT (arXiv 2509.23753; the authors' code has
    λ = 0.1, T = 1 and the whole vocabulary)."""
    rehearsal: RehearsalConfig = field(default_factory=RehearsalConfig)
    rewordings: NonNegativeInt = 0
    """About how many messages that people might type are written for each short question. Those that lead back to
    their row are kept, and from the second epoch on, a row is asked in each of them in turn. `rewordings.jsonl` lists
    them. 0 is off."""
    ema_lag: bool = False
    """Take λ from the moving averages up to the step before. This departs from Eq. 11, and saves the second forward
    pass of a step whose graphs do not fit into memory together (`learner.graphs`)."""
    neighbours: NeighboursConfig = field(default_factory=NeighboursConfig)
    damping: DampingConfig = field(default_factory=DampingConfig)
    reworder: str = "self"
    """The model that writes the messages, the pool and the test questions: `self` is the original one, and a name in
    `refine.models` is a larger model or an endpoint."""
    earlier_rows: NonNegativeInt = 6
    """The rows of `run.earlier` that each step rehearses. With 0 they are only measured."""
    refusal: str | None = None
    """The reply to a question within the table's domain that no row answers. `distill.pool` trains it. Null
    trains none."""
    pool: PoolConfig = field(default_factory=PoolConfig)
    streams: dict[EntryName, StreamConfig] = field(default_factory=dict)
    """[Streams of your own](methods.md#your-own-stream-or-loss), by name."""
