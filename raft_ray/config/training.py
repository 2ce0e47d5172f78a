"""Sections of stage 2's processes: `rollout`, `teacher`, `learner` and `sync`."""

from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from raft_ray.config.kinds import (
    DecayRate,
    NonNegativeFloat,
    NonNegativeInt,
    PositiveFloat,
    PositiveFraction,
    PositiveInt,
    ResourceUnits,
    SamplingTemperature,
    ZeroStage,
)

PASS_TOKENS = 4096
"""The tokens of a forward pass on a CPU, and the tokens for which a memory plan leaves room on a GPU."""


class TeacherPlace(StrEnum):
    """Which processes hold the teacher (`teacher.place`)."""

    own = "own"
    """Teacher actors, each with a copy of the model; they score while learners train."""
    learner = "learner"
    """The learners, for an adapter (`learner.lora.rank`): its frozen base is the teacher. Each rank scores its own rows
    between sampling and training. No other copy of the model, less overlap."""


class TeacherEngine(StrEnum):
    """The library that computes the targets of a teacher on the run's own devices (`teacher.engine`)."""

    transformers = "transformers"
    """A forward pass, in which the top K never leave the tensors. It is the faster one on a CPU."""
    vllm = "vllm"
    """A vLLM engine in each teacher actor, with tensor parallelism over `teacher.num_gpus` GPUs."""


class ShowReference(StrEnum):
    """How the teacher is shown the reference answer (`teacher.reference`)."""

    template = "template"
    """Inside the user's turn, by `teacher.template` (Eq. 7)."""
    turn = "turn"
    """As the teacher's own earlier answer to the same question, `teacher.reference_turns` times. A row that is too long
    for this gets fewer turns, and at last the template."""
    auto = "auto"
    """The shortest of these prompts with which the teacher repeats the reference, as measured on a sample of the
    training rows before step 0. The run folder's `teacher.json` stores the result."""
    context = "context"
    """The rows bring a context (`data.columns.teacher_context`), so the teacher is not tried on their answers, and
    `distill.off_policy` is allowed. A row without one has the template."""


class OnLongReference(StrEnum):
    """What happens when the teacher's prompt does not fit the context (`teacher.on_long_reference`)."""

    error = "error"
    """The row is refused with its length (then `data.on_bad_row` decides)."""
    shorten = "shorten"
    """The reference is shortened from its own end until the prompt fits; the question is never cut."""


class Graphs(StrEnum):
    """How gradient accumulation handles autograd graphs while λ awaits the whole batch's losses (`learner.graphs`)."""

    two_pass = "two_pass"
    """Forward every micro-batch without a graph for its losses, then again with one: least memory. Once is enough
    where λ is known before (`distill.balance=fixed`, `distill.ema_lag`)."""
    keep_graph = "keep_graph"
    """Keep the graphs of all micro-batches until λ is known: fastest, memory grows with the batch."""
    auto = "auto"
    """Keep the graphs of each step for which the memory plan has room, and forward the other steps twice."""


class Optimizer(StrEnum):
    """Which AdamW the learners have (`learner.optimizer`)."""

    adamw = "adamw"
    """PyTorch's, with states in float32: 8 bytes per trained parameter."""
    adamw_8bit = "adamw_8bit"
    """The 8-bit AdamW of bitsandbytes: 2 bytes of state per trained parameter."""
    paged = "paged"
    """The paged AdamW of bitsandbytes, for GPUs. Its float32 states spill to host memory when the GPU is full."""


class Offload(StrEnum):
    """What learners on a GPU keep in host memory (`learner.offload`)."""

    optimizer = "optimizer"
    """Master weights and states of `learner.optimizer=adamw`, whose step the CPU takes (ZeRO-Offload). From
    `learner.zero_stage=2` on. That stage then adds the gradients of micro-batches up in the weights' precision: with
    hundreds of them per step in bfloat16, take stage 3."""
    parameters = "parameters"
    """The weights. Only the active layer's are on the GPU. Requires `learner.zero_stage=3`."""
    activations = "activations"
    """The layers' inputs, which are what `learner.gradient_checkpointing` keeps for the backward pass."""


class Schedule(StrEnum):
    """The learning rate after the warm-up (`learner.schedule`)."""

    constant = "constant"
    linear = "linear"
    cosine = "cosine"


class SyncBackend(StrEnum):
    """How new weights reach the rollout actors (`sync.backend`)."""

    object_store = "object_store"
    """Ray's object store, through an engine registered with vLLM's weight transfer: any machine."""
    nccl = "nccl"
    """vLLM's NCCL broadcast from the first learner to every engine: each on whole GPUs of its own."""
    ipc = "ipc"
    """vLLM's CUDA IPC: every engine shares a GPU, and so its memory, with a learner. For one node: on several, Ray
    may place an engine where no learner is."""
    auto = "auto"
    """`ipc` on a shared GPU and `nccl` across GPUs, if the other keys allow it, and else the object store. A training
    that fails at its first syncs says so, and starts again with the object store."""


class SyncAdapter(StrEnum):
    """The form in which LoRA updates are sent to the rollout actors (`sync.adapter`)."""

    merged = "merged"
    """Whole weights, `W + s B A`."""
    hot = "hot"
    """A and B alone, which vLLM swaps in place; W comes once. Less data (at rank 16 under 4%), but slower tokens: on
    the CPU an engine of 135M parameters read prompts ten times slower. Object store only, no DoRA."""
    auto = "auto"
    """`hot` for engines on GPUs, if the other keys allow it, and else `merged`. It falls back as `sync.backend=auto`
    does."""


@dataclass
class RolloutConfig:
    """Section `rollout`: the vLLM engines that sample the student's responses."""

    actors: PositiveInt = 1
    """Rollout actors (vLLM engines); independent of the learners. `raft-ray scale` changes it while a run goes on."""
    min_actors: PositiveInt | None = None
    """The fewest actors when autoscaling, which also needs `max_actors`. Actors are added while learners wait for them,
    and removed while fewer would do."""
    max_actors: PositiveInt | None = None
    """The most actors of a run that scales itself; see `min_actors`."""
    batch_rows: PositiveInt | None = None
    """Rows per call of an engine; null cuts a step's rows evenly over the actors. A fixed number makes the samples
    independent of the number of actors."""
    max_new_tokens: PositiveInt = 128
    """Longest response of the student."""
    temperature: SamplingTemperature = 1.0
    """The sampling temperature of rollouts; the KL has `distill.temperature`."""
    top_p: PositiveFraction = 1.0
    """Nucleus sampling keeps the likeliest tokens up to this total probability."""
    num_cpus: ResourceUnits = 1.0
    """Logical CPUs that Ray reserves for each process."""
    num_gpus: ResourceUnits = 0.0
    """GPUs of each actor, as in the other sections. Below 1 it shares a GPU; shares on one add up to 1 at most."""
    threads: PositiveInt | None = None
    """Torch threads of an engine on the CPU; null takes all cores of its node."""
    tensor_parallel: PositiveInt = 1
    """GPUs of one node over which an engine's model is split; as many as `rollout.num_gpus`."""
    kv_cache_gib: PositiveFloat = 1.0
    """KV cache of a CPU engine."""
    gpu_memory_utilization: PositiveFraction = 0.85
    """Share of a GPU's memory that vLLM takes for weights and KV cache, whatever `num_gpus` says; less where engines
    of stage 1 share one. An engine that runs alone, in stage 1 or the evaluation, also gets the other roles' shares."""
    sleep_mode: bool = False
    """Engines and learners take turns on the GPUs that they share: while one role works, the other's memory is free,
    and what it needs later lies in host memory. On a CPU they take turns as well, which saves nothing."""
    timeout: PositiveFloat = 600.0
    """Longest wait for one rollout batch, and for an engine's start; those on one GPU start one after the other. In
    stage 1 a start has twice as long where transformers loads the original model first, to check the engine."""
    max_restarts: NonNegativeInt = 10
    """The maximum number of restarts per actor. After that the actor is dropped, and the run fails when none is left.
    The limit also applies to each engine, pool and worker of stage 1, which fails as soon as one exceeds it."""
    max_failures: PositiveInt = 2
    """The number of engine crashes on a rollout batch after which its rows are retried one by one. A row that causes
    another crash is quarantined (`quarantined.jsonl`), and the run continues without it. This is also the number of
    retries after a crash in stage 1 and the evaluation."""
    vllm: dict[str, Any] = field(default_factory=dict)
    """[Options of vLLM](clusters.md#options-of-vllm-and-deepspeed) under its own names, as in `{max_num_seqs: 64}`.
    They apply to every engine of the run."""


@dataclass
class TeacherConfig:
    """Section `teacher`: the frozen model that scores the student's responses (Eq. 7)."""

    place: TeacherPlace = TeacherPlace.own
    """Where the teacher is. With `learner` keys `actors`, `max_restarts` and `path` are refused, and `num_cpus`,
    `num_gpus`, `threads` and `timeout` are for the evaluation and stage 1's gap alone."""
    actors: PositiveInt = 1
    """Teacher actors, each with a copy of the model."""
    path: str | None = None
    """[Another teacher](methods.md#another-teacher) with the student's tokens: a model's folder or name, or the URL of
    a server, such as `http://host:8000/v1`. Null takes the original model (the paper's choice), which is `model.path`
    with `model.adapter`. With `run.earlier`, it names the model before all fine-tuning, which then writes the rehearsed
    texts too."""
    api_key_env: str | None = None
    """The environment variable that holds the key of the server in `teacher.path`."""
    engine: TeacherEngine = TeacherEngine.transformers
    template: str = "teacher_own"
    """A prompt file: a name under `configs/prompts/`, or a path. Fields: `{prompt}` `{answer}`. The paper's is
    `teacher`, with which a small model skips its working and cites the reference."""
    reference_dropout: DecayRate = 0.0
    """Share of the rows, drawn anew in each epoch, of which the teacher of `raft` is not shown the answer."""
    on_long_reference: OnLongReference = OnLongReference.error
    tokens: PositiveInt | None = None
    """The most tokens per forward pass, counting padding. Null takes 4,096 on a CPU, and on a GPU as many as its free
    memory allows."""
    num_cpus: ResourceUnits = 1.0
    """Logical CPUs that Ray reserves for each process."""
    num_gpus: ResourceUnits = 0.0
    """GPUs of each teacher. With 2 or more, its layers are spread over that many GPUs of one node."""
    threads: PositiveInt | None = None
    """Torch threads of each process; null takes all cores of its node."""
    timeout: PositiveFloat = 600.0
    """Longest wait for the scoring of one rollout batch, and for the model's start; in an evaluation also for a
    model's drift and weight distance, and for the making of a derived one."""
    max_restarts: NonNegativeInt = 10
    """Restarts of each actor."""
    reference: ShowReference = ShowReference.template
    reference_turns: PositiveInt = 2
    """How many earlier turns show the reference with `teacher.reference=turn`, and the most that `auto` tries."""
    mask_give_aways: bool = True
    """Leave words such as "based" and "reference" out of the KL, so that the student does not learn to cite a context
    that only the teacher reads. The words of a row's own answer stay. The paper has no such mask."""

    @property
    def planned_tokens(self) -> int:
        """The tokens of a forward pass whose size does not follow from a GPU's free memory."""
        return self.tokens or PASS_TOKENS

    @property
    def earlier_turns(self) -> int:
        """The number of earlier chat turns in the teacher's prompt that show it the correct answer.

        It is 0 if the prompt template shows the answer, or if `teacher.reference=auto` is not resolved yet.
        """
        return self.reference_turns if self.reference is ShowReference.turn else 0


class LoraBase(StrEnum):
    """In which precision learners hold the frozen weights beneath an adapter (`learner.lora.base`)."""

    full = "full"
    """The model's own precision, without quantisation."""
    nf4 = "4bit"
    """QLoRA (arXiv 2305.14314): NF4 with double quantisation, of bitsandbytes."""
    int8 = "8bit"
    """One scale per row, of bitsandbytes. Activations are not rounded."""


@dataclass
class LoraConfig:
    """An adapter of low rank is trained instead of the weights: `W + s B A`, with frozen W (peft)."""

    rank: NonNegativeInt = 0
    """The LoRA rank. With 0, the weights themselves are trained: all of them, or with `distill.damping.rank` the upper
    MLPs' output matrices. An adapter needs about ten times the `learner.lr` of full fine-tuning."""
    alpha: PositiveInt = 32
    """Sets the adapter's scale: s = alpha / rank."""
    dropout: DecayRate = 0.0
    """Share of an adapter's inputs that is dropped in training; 0 takes that of `model.adapter`, if there is one. Above
    0 losses depend on how rows are packed, as with `learner.dropout`."""
    target_modules: str | list[str] = "all-linear"
    """`all-linear`, which leaves out the output head, or ends of the names of linear layers, such as
    `[q_proj, v_proj]`. Where a model packs its experts into one tensor, they and its other MLPs have none."""
    rslora: bool = False
    """Use rank-stabilised scaling: s = alpha / √rank (arXiv 2312.03732)."""
    base: LoraBase = LoraBase.full
    """`4bit` takes about a third of a learner's memory for weights, `8bit` a good half; packed experts stay as they
    are. Engines get the weights that the learner computes with; the export has the original ones. So has a teacher
    of its own, whose KL then includes the rounding; `teacher.place=learner` leaves that out."""
    dora: bool = False
    """Train the length of each row of a weight apart from its direction (arXiv 2402.09353). vLLM cannot serve such an
    adapter apart from its base."""


@dataclass
class LearnerConfig:
    """Section `learner`: the DeepSpeed workers, their optimizer and checkpoints."""

    num_workers: PositiveInt = 1
    """Data-parallel ranks (Ray Train workers)."""
    zero_stage: ZeroStage = 1
    """DeepSpeed ZeRO stage 0-3; a resumed run keeps it, but may change `learner.num_workers`. Stage 0 is
    the fastest for a single rank. With several ranks it adds gradients up in the model's precision."""
    global_batch_size: PositiveInt = 16
    """Rows per step, over all ranks. A chat counts as one row, however many of its turns are trained."""
    lr: PositiveFloat = 5e-6
    """Learning rate. The default is for models of about 3B parameters; smaller ones want more."""
    epochs: PositiveInt = 3
    """Passes over the training rows."""
    max_steps: PositiveInt | None = None
    """Stop after so many steps, even if `epochs` would go on."""
    optimizer: Optimizer = Optimizer.adamw
    weight_decay: NonNegativeFloat = 0.01
    """AdamW's decoupled weight decay."""
    beta1: DecayRate = 0.9
    """The decay rate of AdamW's first moment."""
    beta2: DecayRate = 0.999
    """The decay rate of AdamW's second moment."""
    grad_clip: PositiveFloat = 1.0
    """Largest global gradient norm."""
    warmup_steps: NonNegativeInt = 0
    """Steps during which the learning rate rises linearly."""
    schedule: Schedule = Schedule.constant
    """How the learning rate goes after the warm-up: `linear` and `cosine` fall to 0. With rehearsal, try `linear`."""
    max_tokens_per_microbatch: PositiveInt | None = None
    """The most tokens per micro-batch, counting padding, and counting a prefix that rows share once. Null takes 4,096
    on a CPU, and on a GPU as many as its free memory allows."""
    share_prompt: bool | None = None
    """Answer and response of a row share one pass over the prompt: less work. Null does so where a measurement at the
    start finds that the model computes the same; true refuses a model that does not. Learners and teachers also
    compute a prefix that several rows have in common once, unless this is false."""
    dropout: bool = False
    """Keep the dropout that the model's own config has. Without it, losses do not depend on chance or packing."""
    lora: LoraConfig = field(default_factory=LoraConfig)
    graphs: Graphs = Graphs.auto
    gradient_checkpointing: bool | None = None
    """Compute each layer again in the backward pass, which saves memory and costs time. Null does so on a GPU for as
    few layers as each step needs, and never on a CPU."""
    offload: list[Offload] = field(default_factory=list)
    """What lies in host memory: some of `optimizer`, `parameters`, `activations`. Less GPU memory, slower steps."""
    liger: bool | None = None
    """Learners and teachers on a GPU compute norms, rotary embeddings and MLPs with the Triton kernels of liger-kernel.
    Null does so for each layer whose results they reproduce at the start; true refuses a model without such a layer."""
    checkpoint_every: NonNegativeInt = 0
    """Steps between checkpoints; 0 leaves them to `checkpoint_minutes`. The last step always has one."""
    checkpoint_minutes: PositiveFloat | None = 30.0
    """Also save a checkpoint once this many minutes have passed since the last one, which bounds the work lost in a
    crash. Null is off."""
    checkpoint_grace: NonNegativeFloat = 120.0
    """Seconds that Ctrl-C or SIGTERM waits for a checkpoint, if finished steps have none yet; 0 is off. For a
    checkpoint above 8 GiB, the wait grows in proportion. `ray job stop` kills the driver after the job's
    RAY_JOB_STOP_WAIT_TIME_S: 3 by default, an hour with cluster/submit.sh."""
    keep: PositiveInt = 2
    """Checkpoints kept: the last ones."""
    max_restarts: NonNegativeInt = 2
    """Restarts of the worker group, and of the pipeline actor, after a death; both from the last checkpoint. Counted
    until the command ends: raise it for days on many nodes. A failed start of the learners counts too, but clears the
    count of their other deaths."""
    num_cpus: ResourceUnits = 1.0
    """Logical CPUs that Ray reserves for each process."""
    num_gpus: ResourceUnits = 0.0
    """GPUs of each rank. Below 1 it shares a GPU with other roles."""
    threads: PositiveInt | None = None
    """Torch threads of each process; null takes all cores of its node."""
    timeout: PositiveFloat = 1800.0
    """The longest wait for a step's data. Without `run.wait_for_nodes`, it also limits the total time that a run waits
    for the learners' resources."""
    measure_lr: bool = False
    """Measure the learning rate before step 0, from how far a first step moves the model's general answers and
    lowers the table's loss. `lr` is then only the first guess, and the training's `rate.json` has the rate. Setting
    `lr` alone turns this off."""
    learned_at: PositiveFraction | None = None
    """A row is learned once the student gives its whole answer this probability in two epochs in a row. It is then
    left out of more and more epochs, and the training ends soon after all rows are learned, unless `eval.every` is
    set. Null trains every row in every epoch."""
    deepspeed: dict[str, Any] = field(default_factory=dict)
    """[Options of DeepSpeed](clusters.md#options-of-vllm-and-deepspeed) under its own names, as in
    `{zero_optimization: {overlap_comm: false}}`."""

    @property
    def planned_tokens(self) -> int:
        """The tokens of a micro-batch whose size does not follow from a GPU's free memory."""
        return self.max_tokens_per_microbatch or PASS_TOKENS

    @property
    def may_checkpoint(self) -> bool:
        """Whether layers may be computed again in the backward pass, so that a memory plan can count on it."""
        return self.num_gpus > 0 if self.gradient_checkpointing is None else self.gradient_checkpointing


@dataclass
class SyncConfig:
    """Section `sync`: how weights reach the engines, and how stale samples may be."""

    max_staleness: NonNegativeInt = 0
    """Versions that a trajectory may be behind the step that trains on it; 0 is strictly on-policy. Above 0, a
    single rollout actor, or each engine on a GPU, samples several steps in one call, unless `rollout.batch_rows` is
    set."""
    backend: SyncBackend = SyncBackend.object_store
    checksum: bool = True
    """Compare the engine's weights with the learner's after every update."""
    in_flight: bool = False
    """Rollout actors take up new weights in the middle of a batch: vLLM pauses, keeps what it is writing, goes on.
    Fresher samples for `max_staleness` of 1 and more; each trajectory records which tokens came from which version."""
    adapter: SyncAdapter = SyncAdapter.merged
    """Whether rollout actors receive merged weights or only the LoRA adapter (`learner.lora`)."""
    timeout: PositiveFloat = 300.0
    """Longest wait for an engine that takes up weights. Above 8 GiB of weights it grows in proportion."""

    @property
    def fallback(self) -> SyncConfig:
        """A copy of these weight sync settings with each `auto` replaced by the choice that works everywhere."""
        return replace(
            self,
            backend=SyncBackend.object_store if self.backend is SyncBackend.auto else self.backend,
            adapter=SyncAdapter.merged if self.adapter is SyncAdapter.auto else self.adapter,
        )
