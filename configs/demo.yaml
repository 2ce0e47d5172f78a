# The paper's RAFT and plain fine-tuning side by side on facts about the chemical elements, with a 135M model.
# Needs no GPU. The model is downloaded once (270 MB); without a way to the hub, set model.path to a folder with it.
extends: raft

run:
  dir: runs/demo
  # Other methods to train on the same data, for the report.
  baselines: [sft]

model:
  path: HuggingFaceTB/SmolLM2-135M-Instruct
  # Longest prompt + answer; the memory that an engine reserves grows with it.
  context: 1024

data:
  # Questions and answers made from facts on the chemical elements; the test asks for each fact in two other wordings.
  # For rows of your own set both, or data.test=null.
  train: domain:chemistry:40
  test: domain:chemistry:40

refine:
  # Rewrites that fail are sampled again: a model of this size often gets a fact wrong, or words it oddly.
  attempts: 6
  tau: 0.9
  max_new_tokens: 64
  # It fuses no better than it rewrites: one round with one candidate beside the rewrite.
  candidates: 1
  rounds: 1

rollout:
  max_new_tokens: 64

learner:
  # For a model of this size. Of 1e-4, 2e-4 and 3e-4, plain fine-tuning does best with it.
  lr: 1.0e-4
  global_batch_size: 8
  # Sixty steps of these 40 rows; of more rows fewer epochs do.
  epochs: 12
  warmup_steps: 4
  # A batch of this size fits into memory as a whole.
  graphs: keep_graph

distill:
  # A student close to its teacher has a KL near 0, and λ = SFT / KL explodes.
  max_lambda: 20.0
  # Rehearsal keeps more (docs/methods.md), but makes a step about twice as long: too much for a first try. With it:
  #   raft-ray run auto data.train=domain:chemistry:40 data.test=domain:chemistry:40

eval:
  domain_max_new_tokens: 48
  ifeval_rows: 40
  ifeval_max_new_tokens: 192
  general_rows: 40
  general_max_new_tokens: 128
