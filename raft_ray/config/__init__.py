"""The configuration of a run: one dataclass a section, with every key's meaning beside it.

Each key has its type and range (`kinds`), its default and its meaning in one place. `settings` reads presets and
overrides into these classes, `checks` refuses what contradicts itself. The sections lie in a file for each part of a
run, and everybody imports them from here; that loads neither pydantic nor OmegaConf.

Lengths are tokens, times are seconds, memory is GiB, unless a key says otherwise.
"""

from dataclasses import dataclass, field, replace
from typing import ClassVar

from raft_ray.config.common import (
    DEFAULT_MODEL,
    DEFAULT_NLI_MODEL,
    BestBy,
    ColumnsConfig,
    CompareConfig,
    DataConfig,
    DomainMetric,
    Dtype,
    EvalConfig,
    Keep,
    ModelConfig,
    OnBadRow,
    RunConfig,
    Teaches,
    Tracker,
    Turns,
)
from raft_ray.config.method import BUILTIN, Balance, DistillConfig, Loss, Method, RehearsalKind, Response, Target
from raft_ray.config.refine import RefineConfig, RefineGuardsConfig, RefineModelConfig, SimilarityOn
from raft_ray.config.training import (
    Graphs,
    LearnerConfig,
    LoraBase,
    LoraConfig,
    Offload,
    OnLongReference,
    Optimizer,
    RolloutConfig,
    Schedule,
    ShowReference,
    SyncAdapter,
    SyncBackend,
    SyncConfig,
    TeacherConfig,
    TeacherPlace,
)


@dataclass
class Config:
    """The complete configuration of a run. `raft-ray show-config PRESET` prints it with a preset's values."""

    __pydantic_config__: ClassVar = {"extra": "forbid", "allow_inf_nan": False}
    """Pydantic's validation settings, which apply to the sections too."""

    run: RunConfig = field(default_factory=RunConfig)
    model: ModelConfig = field(default_factory=ModelConfig)
    data: DataConfig = field(default_factory=DataConfig)
    refine: RefineConfig = field(default_factory=RefineConfig)
    rollout: RolloutConfig = field(default_factory=RolloutConfig)
    teacher: TeacherConfig = field(default_factory=TeacherConfig)
    learner: LearnerConfig = field(default_factory=LearnerConfig)
    distill: DistillConfig = field(default_factory=DistillConfig)
    sync: SyncConfig = field(default_factory=SyncConfig)
    eval: EvalConfig = field(default_factory=EvalConfig)
    compare: CompareConfig = field(default_factory=CompareConfig)

    @property
    def target(self) -> Target:
        """The kind of answer that the cross-entropy trains on: `distill.target`, or the method's default for `auto`."""
        if self.distill.target is not Target.auto:
            return self.distill.target
        return self.distill.method.spec.target

    @property
    def asks_table(self) -> bool:
        """Whether the test questions come from the training table, since there is no `data.test`."""
        has_questions = self.eval.table_rows > 0 and self.data.teaches is not Teaches.auto
        return has_questions and self.data.test is None and not self.eval.needs_choices

    @property
    def has_test(self) -> bool:
        """Whether the evaluation has domain questions, from `data.test` or from the training table."""
        return self.data.test is not None or self.asks_table

    @property
    def uses_distillation(self) -> bool:
        """Whether the training rows have a KL loss against a teacher model, and not only cross-entropy."""
        switched_off = self.distill.balance is Balance.fixed and self.distill.fixed_lambda == 0
        return self.distill.method.spec.samples and not switched_off

    @property
    def shows_reference(self) -> bool:
        """The teacher reads the reference answer before it scores a response."""
        return self.uses_distillation and self.distill.method.spec.teacher_reads_answer

    @property
    def needs_teacher(self) -> bool:
        """Whether a teacher scores responses for a KL loss, in any stream."""
        scores_rehearsal = self.distill.rehearsal.rows > 0 and not self.uses_replay
        return self.uses_distillation or scores_rehearsal or self.distill.own_scored_rows > 0

    @property
    def holds_to_first_base(self) -> bool:
        """Whether `teacher.path` is the original model of a run that continues another (`run.earlier`).

        That model then writes the rehearsed texts too, so the student regains facts that the earlier run has lost.
        """
        return self.run.earlier is not None and self.teacher.path is not None and self.needs_teacher

    @property
    def uses_teachers(self) -> bool:
        """Whether the run starts separate Ray actors for the teacher model."""
        return self.needs_teacher and self.teacher.place is TeacherPlace.own

    @property
    def learners_score(self) -> bool:
        """Whether the training workers also act as the teacher, by turning their LoRA adapter off."""
        return self.needs_teacher and self.teacher.place is TeacherPlace.learner

    @property
    def uses_given_trajectories(self) -> bool:
        """Whether the teacher scores stored answers instead of sampled responses."""
        return self.needs_teacher and not self.needs_rollouts

    @property
    def needs_rollouts(self) -> bool:
        """Whether rollout actors sample responses for the teacher to score."""
        distill, rehearsal = self.distill, self.distill.rehearsal
        if distill.own_streams(Response.sampled):
            return True
        if self.uses_distillation:
            return not distill.off_policy
        return rehearsal.rows > 0 and rehearsal.kind is RehearsalKind.rollout

    @property
    def uses_engines(self) -> bool:
        """Whether training needs inference engines with the latest weights, to sample responses or to validate."""
        return self.eval.every > 0 or self.needs_rollouts

    @property
    def takes_turns(self) -> bool:
        """Whether rollout engines sleep while learners train, and vice versa."""
        return self.uses_engines and self.rollout.sleep_mode

    @property
    def merges_steps(self) -> bool:
        """Whether a single rollout actor may sample the responses for several training steps in one call."""
        return self.sync.max_staleness > 0 and self.rollout.batch_rows is None and not self.sync.in_flight

    @property
    def shares_gpus(self) -> bool:
        """Whether rollout engines share their GPUs with other roles."""
        return self.uses_engines and 0 < self.rollout.num_gpus < 1

    @property
    def lone_engine(self) -> RolloutConfig:
        """The resources of an engine that runs while no other role does, as in stage 1 and the evaluation. It has the
        shares of the GPU that teacher and learner have during training as well."""
        rollout = self.rollout
        share = min(1.0, round(rollout.num_gpus + self.teacher.num_gpus + self.learner.num_gpus, 4))
        if not 0 < rollout.num_gpus < share:
            return rollout
        memory = max(rollout.gpu_memory_utilization, share * RolloutConfig.gpu_memory_utilization)
        return replace(rollout, num_gpus=share, gpu_memory_utilization=memory)

    @property
    def refining_engine(self) -> RolloutConfig:
        """The resources of each engine of the original model in stage 1."""
        has_others = any(name != "self" for name in self.refine.local_models)
        return self.rollout if self.refine.actors > 1 or has_others else self.lone_engine

    @property
    def places_learners_first(self) -> bool:
        """Engines and teachers start once the learners have their places. They would otherwise leave no GPU that a
        learner fits on, or scatter the learners over the nodes."""
        return self.learner.num_gpus > 0 or self.learner.num_workers > 1

    @property
    def max_colocated_rollouts(self) -> int:
        """The number of rollout actors that fit into the GPU shares which the training workers leave free."""
        return self.learner.num_workers * int(round((1 - self.learner.num_gpus) / (self.rollout.num_gpus or 1), 6))

    @property
    def swaps_adapters(self) -> bool:
        """Whether rollout engines keep the base weights and receive only adapter updates."""
        return self.uses_engines and self.sync.adapter is SyncAdapter.hot

    @property
    def trains_adapter(self) -> bool:
        """Whether the original weights stay frozen in the learners, beneath a LoRA adapter or a damped update."""
        return self.learner.lora.rank > 0 or self.distill.damping.rank > 0

    @property
    def sends_factors(self) -> bool:
        """Whether rollout actors read the frozen weights from the model's files, and receive only an adapter's factors
        to merge into them."""
        is_pulled = self.sync.fallback.backend is SyncBackend.object_store and not self.swaps_adapters
        is_sum = self.trains_adapter and not (self.learner.lora.dora or self.trains_on_quantised)
        return self.uses_engines and is_pulled and is_sum

    @property
    def keeps_files_mapped(self) -> bool:
        """Whether the learners compute on a CPU with whole frozen weights, which they map from the model's files."""
        learner = self.learner
        return self.trains_adapter and not (learner.num_gpus or learner.zero_stage == 3 or self.trains_on_quantised)

    @property
    def trains_on_quantised(self) -> bool:
        """Whether learners train an adapter on a quantised base. The exported model is not quantised."""
        return self.learner.lora.rank > 0 and self.learner.lora.base is not LoraBase.full

    @property
    def invents_prompts(self) -> bool:
        """Whether the original model generates the general prompts that are rehearsed to limit forgetting."""
        return self.distill.rehearsal.rows > 0 and self.distill.rehearsal.prompts == "self"

    @property
    def reads_prompts(self) -> bool:
        """Whether the general prompts that are rehearsed come from a file or data set of the user's."""
        return self.distill.rehearsal.rows > 0 and self.distill.rehearsal.prompts not in ("self", BUILTIN)

    @property
    def writes_questions(self) -> bool:
        """Whether a model writes prompts before training, for rehearsal or about the rows."""
        return self.invents_prompts or self.distill.rewordings > 0 or self.distill.neighbours.rows > 0

    @property
    def keeps_answers(self) -> bool:
        """Whether rehearsal reuses answers that the original model wrote once, instead of sampling new ones.

        Rehearsal trains on general prompts to limit forgetting.
        """
        return self.distill.rehearsal.rows > 0 and self.distill.rehearsal.kind is not RehearsalKind.rollout

    @property
    def uses_replay(self) -> bool:
        """Whether forgetting is limited by cross-entropy on the original model's answers to general prompts."""
        rehearsal = self.distill.rehearsal
        return rehearsal.rows > 0 and rehearsal.kind is RehearsalKind.replay

    def evaluates(self, step: int, steps: int) -> bool:
        """Returns whether training pauses to evaluate the model after `step` of its `steps` optimizer steps."""
        return self.eval.every > 0 and (step % self.eval.every == 0 or step == steps)

    @property
    def longest_rollout(self) -> int:
        """The largest number of tokens that the student may generate for a prompt of any stream."""
        rehearsal = self.distill.rehearsal
        own = (stream.max_new_tokens for stream in self.distill.own_streams(Response.sampled))
        return max(self.rollout.max_new_tokens, rehearsal.max_new_tokens if rehearsal.rows else 0, *own)
