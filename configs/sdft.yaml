# Self-distillation fine-tuning: cross-entropy on the model's own rewrites of the gold answers (stage 1 without
# fusion). No rollouts and no teacher.
#   raft-ray run sdft data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
run:
  dir: runs/sdft
  # These follow from the rows and the GPUs, unless you set them. None of them changes the method.
  auto: [
    model.context, refine.max_new_tokens, rollout.kv_cache_gib,
    model.dtype, refine.batch, eval.batch, sync.backend, sync.adapter,
    rollout.actors, rollout.num_gpus, rollout.tensor_parallel, rollout.gpu_memory_utilization, rollout.sleep_mode,
    teacher.actors, teacher.num_gpus, teacher.place,
    learner.num_workers, learner.num_gpus, learner.zero_stage, learner.offload,
  ]

distill:
  method: sdft

refine:
  # The accepted rewrite is the answer to train on.
  fuser: none
