# What rehearsal buys, beside the paper's balance and plain fine-tuning: the demo's model and facts.
#
#     raft-ray compare benchmarks/front.yaml
#
# A row with rehearsal takes about 35 minutes on two cores.
extends: demo

run:
  dir: runs/front

refine:
  gap: false

rollout:
  kv_cache_gib: 2

learner:
  # Less padding, and less memory.
  max_tokens_per_microbatch: 640

distill:
  # Each prompt is answered once in sixty steps of four.
  rehearsal: {count: 240}

eval:
  ifeval_rows: null
  general_rows: null
  batch: 180

compare:
  methods: [sft, sft_fast, sft_decay, replay_kl, raft, rehearsal, decay]
  overrides:
    sft_fast: {distill: {method: sft}, learner: {lr: 2.0e-4}}
    sft_decay: {distill: {method: sft}, learner: {lr: 3.0e-4, schedule: linear}}
    replay_kl: {distill: {method: sft, rehearsal: {rows: 4, kind: replay_kl}}, learner: {lr: 2.0e-4}}
    rehearsal: {distill: {method: raft, rehearsal: {rows: 4}}, learner: {lr: 2.0e-4}}
    decay: {distill: {method: raft, rehearsal: {rows: 4}}, learner: {lr: 3.0e-4, schedule: linear}}
    # To compare these, name them in methods.
    sft_rehearsal: {distill: {method: sft, rehearsal: {rows: 4}}, learner: {lr: 2.0e-4}}
    replay: {distill: {method: sft, rehearsal: {rows: 4, kind: replay, weight: 1.0}}, learner: {lr: 2.0e-4}}
    dft: {distill: {method: sft, loss: dft}, learner: {lr: 2.0e-4}}
    eaft: {distill: {method: sft, loss: eaft}, learner: {lr: 2.0e-4}}
    asft:
      distill: {method: opd, off_policy: true, target: gold, loss: dft, balance: fixed, fixed_lambda: 0.1, temperature: 1.0}
      learner: {lr: 2.0e-4}
    fixed: {distill: {method: raft, balance: fixed, fixed_lambda: 0.3}}
    front: {distill: {method: raft, rehearsal: {rows: 4, front_load: 0.5}}, learner: {lr: 3.0e-4, schedule: linear}}
    shown: {distill: {method: raft}, learner: {lr: 2.0e-4, epochs: 6}}
    half_shown: {distill: {method: raft}, learner: {lr: 2.0e-4, epochs: 6}, teacher: {reference_dropout: 0.5}}
