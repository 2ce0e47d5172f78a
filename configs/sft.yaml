# Plain fine-tuning: cross-entropy on the gold answers. No rollouts and no teacher.
#   raft-ray run sft data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
run:
  dir: runs/sft
  # These follow from the rows, unless you set them.
  auto: [model.context, refine.max_new_tokens, rollout.kv_cache_gib]

distill:
  method: sft

# The gold answers are trained on as they are.
refine:
  enabled: false
