# RAFT with the paper's values. The data are yours:
#   raft-ray run raft data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
run:
  dir: runs/raft
  # These follow from the rows and the GPUs, unless you set them. None of them changes the method.
  auto: [
    model.context, refine.max_new_tokens, rollout.kv_cache_gib,
    model.dtype, refine.batch, eval.batch, sync.backend, sync.adapter,
    rollout.actors, rollout.num_gpus, rollout.tensor_parallel, rollout.gpu_memory_utilization, rollout.sleep_mode,
    teacher.actors, teacher.num_gpus, teacher.place,
    learner.num_workers, learner.num_gpus, learner.zero_stage, learner.offload,
  ]

refine:
  # Rewrites below this cosine to the gold answer are dropped (Eq. 3).
  tau: 0.8

rollout:
  temperature: 1.0

learner:
  # Rows per step, over all workers.
  global_batch_size: 16
  epochs: 3
  # For models of about 3B parameters; smaller ones want more.
  lr: 5.0e-6
  weight_decay: 0.01

distill:
  method: raft
  # T and K of Eqs. 8-10.
  temperature: 1.5
  top_k: 512
  # λ follows the ratio of the two losses (Eqs. 11-12).
  balance: ema
  ema_beta: 0.9

sync:
  # Every step trains on what the current weights wrote.
  max_staleness: 0
