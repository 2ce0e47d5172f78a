# Plain fine-tuning: cross-entropy on the gold answers. No rollouts and no teacher.
#   raft-ray run sft data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
run:
  dir: runs/sft
  # These follow from the rows and the GPUs, unless you set them. None of them changes the method.
  auto: [
    model.context, refine.max_new_tokens, rollout.kv_cache_gib,
    model.dtype, refine.batch, eval.batch, sync.backend, sync.adapter,
    rollout.actors, rollout.num_gpus, rollout.tensor_parallel, rollout.gpu_memory_utilization, rollout.sleep_mode,
    teacher.actors, teacher.num_gpus, teacher.place,
    learner.num_workers, learner.num_gpus, learner.zero_stage, learner.offload,
  ]

distill:
  method: sft

# The gold answers are trained on as they are.
refine:
  enabled: false
