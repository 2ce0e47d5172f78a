# The paper's ablations beside RAFT and plain fine-tuning, on the demo's data or on yours:
#   raft-ray compare ablations
#   raft-ray compare ablations data.train=train.jsonl data.test=test.jsonl "compare.methods=[sft,raft,refined]"
# Stage 1 runs once; the two rows with another τ generate only what it has not.
# It extends the demo: for another model or longer answers set learner.lr, learner.epochs and the limits of tokens.
extends: demo

run:
  dir: runs/ablations

compare:
  methods: [sft, raft, refined, fixed_0_1, fixed_1, capped, tau_0, tau_1, t_1, t_1_8, k_64, k_256]
  overrides:
    # Stage 1 without distillation.
    refined: {distill: {method: sft, target: fused}}
    # λ fixed in place of the moving averages (Eqs. 11-12).
    fixed_0_1: {distill: {method: raft, balance: fixed, fixed_lambda: 0.1}}
    fixed_1: {distill: {method: raft, balance: fixed, fixed_lambda: 1.0}}
    # λ at most 1; not in the paper. While the KL is small, as at the start, λ is large, and most of a step is the KL's:
    # a remedy for runs of few steps (docs/methods.md).
    capped: {distill: {method: raft, max_lambda: 1.0}}
    # τ of the semantic filter (Eq. 3): every rewrite that the guards pass, and none but copies of the gold answer.
    tau_0: {distill: {method: raft}, refine: {tau: 0.0}}
    tau_1: {distill: {method: raft}, refine: {tau: 1.0}}
    # T and K of the KL (Eqs. 8-10).
    t_1: {distill: {method: raft, temperature: 1.0}}
    t_1_8: {distill: {method: raft, temperature: 1.8}}
    k_64: {distill: {method: raft, top_k: 64}}
    k_256: {distill: {method: raft, top_k: 256}}
    # Not in the paper; to compare, give them names in methods. RAFT with rehearsal of general prompts, and plain
    # fine-tuning held by rehearsal alone:
    # raft_rehearsal: {distill: {method: raft, rehearsal: {rows: 4}}}
    # sft_rehearsal: {distill: {method: sft, rehearsal: {rows: 4}}}
