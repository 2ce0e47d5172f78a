# Every part once, in about a minute: a two-layer model with random weights, which learns nothing. Shows that an
# installation works.
extends: demo

run:
  dir: runs/smoke

model:
  path: random:tiny
  dtype: float32
  # All that this model reads.
  context: 512

data:
  train: domain:chemistry
  test: domain:chemistry
  limit: 16

refine:
  # Nothing is downloaded.
  entailment_model: null
  attempts: 1
  candidates: 1
  rounds: 1
  # Too few for any answer, which a run notes.
  max_new_tokens: 8

rollout:
  max_new_tokens: 8
  kv_cache_gib: 0.5

learner:
  global_batch_size: 4
  max_steps: 3
  warmup_steps: 0
  schedule: constant
  zero_stage: 0
  lr: 1.0e-3

distill:
  top_k: 64

eval:
  facts_rows: 4
  entailment_model: null
  domain_rows: 8
  domain_max_new_tokens: 8
  # 0 leaves IFEval out.
  ifeval_rows: 4
  ifeval_max_new_tokens: 16
  general_rows: 4
  general_max_new_tokens: 16
