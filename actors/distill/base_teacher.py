"""The teacher inside a learner rank (`teacher.place=learner`): the student's frozen base, its adapter switched off.

```
 next_batch ─> (info, its rollout batch's trajectories) ─> base_targets, adapter off ─> (info, Sample) ─> train_step
                                                                                           └─> pipeline.scored
```

Rows that came in one rollout batch are scored together, as teacher actors do. So with one rank both make the same
forward passes, whose roundings padding decides. Who waits for whom: under ZeRO-3 every forward pass gathers parameters
from all ranks, so that ranks with fewer passes add idle ones.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from actors.distill.probes import evaluating
from raft_ray.config import TrainingPlan
from raft_ray.distill.give_aways import without_give_aways
from raft_ray.distill.order import SampleId
from raft_ray.distill.pass_sizes import scoring_tokens
from raft_ray.distill.student import base_targets
from raft_ray.distill.teacher import forward_passes, teacher_prompt
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.models.head import Pair
from raft_ray.models.prompts import EncodedRow

_IDLE: list[Pair] = [([0], [0])]


def score_with_base(
    engine: Any,
    plan: TrainingPlan,
    table: Mapping[int, EncodedRow],
    batch: Sequence[tuple[SampleInfo, list[Trajectory]]],
    most: Callable[[int], int],
    tree_depth: int = 0,
) -> list[tuple[SampleInfo, Sample]]:
    """Computes the teacher's top-k log-probabilities for the responses that this learner rank trains on.

    The teacher is the student's own model with its LoRA adapter switched off.

    All ranks must call it. It uses no gradients or dropout, and draws no random numbers.

    Args:
        engine: the DeepSpeed engine around a `Student` with an adapter.
        table: the encoded rows by index.
        batch: each sample with the trajectories of its rollout batch; samples of one batch share the list.
        most: returns the maximum of a count over all ranks.
        tree_depth: the longest sequence that the model reads as part of a prefix tree.
    """
    by_batch: dict[int, list[Trajectory]] = defaultdict(list)
    for info, made in batch:
        by_batch[id(made)] += [each for each in made if each.info.sample_id == info.sample_id]
    passes: list[tuple[list[Trajectory], list[Pair]]] = []
    teacher = plan.teacher
    tokens = scoring_tokens(teacher, engine.module.model) if plan.learner.num_gpus else teacher.planned_tokens
    for part in by_batch.values():
        pairs = [(teacher_prompt(table, each.info.sample_id, plan), each.token_ids.tolist()) for each in part]
        for group in forward_passes(pairs, tokens, tree_depth):
            passes.append(([part[i] for i in group], [pairs[i] for i in group]))
    # Reduce before the first pass: later, a finished rank would block here while another gathers parameters.
    idle = most(len(passes)) - len(passes) if plan.learner.zero_stage == 3 else 0
    scored: dict[SampleId, tuple[SampleInfo, Sample]] = {}
    with evaluating(engine):
        for part, pairs in passes:
            found = base_targets(engine, pairs, plan.objective.top_k)
            for trajectory, (ids, logprobs, mass) in zip(part, found, strict=True):
                sample = without_give_aways(Sample(trajectory, ids, logprobs), table)
                scored[trajectory.info.sample_id] = sample.info(mass), sample
        for _ in range(idle):
            base_targets(engine, _IDLE, 1)
    return [scored[info.sample_id] for info, _ in batch]
