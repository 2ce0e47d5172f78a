# The row `decay` of front.yaml on other domains, against plain fine-tuning with the same rate, schedule and steps.
# The files are those of domains.yaml:
#
#     raft-ray compare benchmarks/rehearsal.yaml data.train=train.jsonl data.test=test.jsonl --run-dir runs/domain
extends: domains.yaml

rollout:
  kv_cache_gib: 2

learner:
  lr: 3.0e-4
  schedule: linear
  global_batch_size: 8
  max_tokens_per_microbatch: 640

distill:
  rehearsal: {count: 240}

eval:
  ifeval_rows: null
  ifeval_samples: 2
  general_rows: null
  batch: 180

compare:
  methods: [sft, decay]
  seeds: [0]
  grid: {}
  overrides:
    decay: {distill: {method: raft, rehearsal: {rows: 4}}}
    # With more weight on how answers begin. To compare, name them in methods.
    front: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5}}}
    spaced: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5, every: 2}}}
    capped: {distill: {method: raft, max_lambda: 1.0, rehearsal: {rows: 4, front_load: 0.5}}}
    replay_front: {distill: {method: sft, rehearsal: {rows: 4, kind: replay_kl, front_load: 0.5}}}
    # `front` with one setting changed.
    heavy: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5, weight: 6.0}}}
    formless: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5, forms: 0.0}}}
    brief: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5, max_new_tokens: 32}}}
    cool: {distill: {method: raft, temperature: 1.0, rehearsal: {rows: 4, front_load: 0.5}}}
