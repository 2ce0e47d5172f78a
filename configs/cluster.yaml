# RAFT for a 3B model on several nodes. It needs 14 GPUs: 4 for rollouts, 2 for teachers and 8 for learners, all at
# work at once. The preset `raft` with run.ray_address=auto fits itself to a cluster of any other size.
# `run.dir` must be a folder that every node sees.
#   raft-ray run cluster data.train=/mnt/shared/train.jsonl run.dir=/mnt/shared/runs/raft
# or, from outside the cluster: cluster/submit.sh cluster data.train=...
# On one machine with 8 GPUs, without a cluster:
#   raft-ray run cluster run.ray_address=null run.dir=runs/raft rollout.actors=3 teacher.actors=1 learner.num_workers=4 \
#     data.train=train.jsonl data.test=test.jsonl
extends: single_gpu

run:
  dir: /mnt/shared/runs/raft
  # Join the Ray cluster that this machine belongs to.
  ray_address: auto

refine:
  # Stage 1 may have all GPUs, one per engine; a fuser or judge with a `path` takes more.
  actors: 4
  workers: 8

rollout:
  actors: 4
  num_gpus: 1
  gpu_memory_utilization: 0.85

teacher:
  actors: 2
  num_gpus: 1

learner:
  num_workers: 8
  num_gpus: 1
  # Optimiser state and gradients are split over the workers; 3 splits the weights too.
  zero_stage: 2
  global_batch_size: 64
  # Deaths of all workers count together, over the whole run.
  max_restarts: 10

sync:
  # Rollouts may be one step behind, so that they need not wait for the learner.
  max_staleness: 1
