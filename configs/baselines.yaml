# RAFT beside what else is used against forgetting, each row tuned in the same way:
#   raft-ray compare baselines data.train=train.jsonl data.test=test.jsonl model.path=MODEL
# It extends the demo: for another model or longer answers set compare.grid, learner.epochs and the limits of tokens.
extends: demo

run:
  dir: runs/baselines

compare:
  methods: [sft, sdft, opd, fapm, wise, dft, asft, eaft, replay_ce, replay, rehearsal, raft]
  grid: {learner.lr: [5e-5, 1e-4, 2e-4]}
  # Of `wise` (WiSE-FT, arXiv 2109.01903): the share of the fine-tuned weights, a point of the grid each.
  alphas: [0.25, 0.5, 0.75]
  overrides:
    # Cross-entropy weighted by token (arXiv 2508.05629 and 2601.02151).
    dft: {distill: {method: sft, loss: dft}}
    # DFT held by the original model's KL on the same tokens (ASFT, arXiv 2509.23753), over its likeliest top_k.
    asft: {distill: {method: opd, off_policy: true, target: gold, loss: dft, balance: fixed, fixed_lambda: 0.1, temperature: 1.0}}
    eaft: {distill: {method: sft, loss: eaft}}
    # As `replay` (InstructReplay), but trained on the original model's stored answers, or held by its KL on the student's.
    replay_ce: {distill: {method: sft, rehearsal: {rows: 4, kind: replay, weight: 1.0}}}
    rehearsal: {distill: {method: sft, rehearsal: {rows: 4}}}
