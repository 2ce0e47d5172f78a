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
    DomainConfig,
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
from raft_ray.config.method import BUILTIN, Balance, DistillConfig, Loss, RehearsalKind
from raft_ray.config.refine import RefineConfig, RefineGuardsConfig, RefineModelConfig, SimilarityOn
from raft_ray.config.streams import Divergence, Method, Response, Target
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
    TeacherEngine,
    TeacherPlace,
)
from raft_ray.config.training_plan import TrainingPlan, plan_training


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
    def plan(self) -> TrainingPlan:
        """The plan of the training that the config describes now. It does not follow later changes."""
        return plan_training(self)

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
    def holds_to_first_base(self) -> bool:
        """Whether `teacher.path` is the original model of a run that continues another (`run.earlier`).

        That model then writes the rehearsed texts too, so the student regains facts that the earlier run has lost.
        """
        return self.run.earlier is not None and self.teacher.path is not None and self.plan.needs_teacher

    @property
    def names_teacher(self) -> bool:
        """Whether the training rows have a teacher other than the model's own past, which can teach bare prompts."""
        is_other = self.teacher.path not in (None, self.model.path) and self.run.earlier is None
        return is_other or any(domain.teacher for domain in self.data.domains.values())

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


type Sections = Config | TrainingPlan
"""Either has the sections `model`, `learner`, `rollout`, `teacher` and `sync`."""
