"""The parts of a run that a command does: it asks for the API keys, models, downloads and room of these alone."""

from dataclasses import replace
from enum import Flag, auto

from raft_ray.config import Config


class Scope(Flag):
    """The stages that a command runs. `raft-ray refine`, `train` and `eval` have one part each; `run` and `compare`
    have all."""

    NONE = 0
    REFINE = auto()
    TRAIN = auto()
    EVALUATE = auto()
    ALL = REFINE | TRAIN | EVALUATE

    @property
    def reads_rows(self) -> bool:
        """Whether the stages to run include answer rewriting or training, which read the training data."""
        return bool(self & (Scope.REFINE | Scope.TRAIN))

    def of(self, config: Config) -> Config:
        """A shallow copy of `config` in which `refine.enabled`, `eval.enabled` and `run.baselines` say what will run.
        It is for checks: a run folder keeps the config as it is, for the commands that follow there.

        `Scope.TRAIN.of(config).refine.enabled` is false. `Scope.EVALUATE.of(config).eval.enabled` is true, also of a
        run that was trained without an evaluation.
        """
        evaluates = Scope.EVALUATE in self and (config.eval.enabled or not self.reads_rows)
        return replace(
            config,
            run=replace(config.run, baselines=config.run.baselines if self is Scope.ALL else []),
            refine=replace(config.refine, enabled=Scope.REFINE in self and config.refine.enabled),
            eval=replace(config.eval, enabled=evaluates),
        )
