# Self-distillation fine-tuning: cross-entropy on the model's own rewrites of the gold answers (stage 1 without
# fusion). No rollouts and no teacher.
#   raft-ray run sdft data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
run:
  dir: runs/sdft
  # These follow from the rows, unless you set them.
  auto: [model.context, refine.max_new_tokens, rollout.kv_cache_gib]

distill:
  method: sdft

refine:
  # The accepted rewrite is the answer to train on.
  fuser: none
