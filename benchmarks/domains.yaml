# A comparison that two cores can do: some hundred rows of a data set with short answers, every method at two rates
# with one seed and at its better rate with another. `compare.seeds=[0]` is the first part of it, and `--resume` with
# `compare.seeds=[0,1]` the second.
# `rows.py` makes the files:
#
#     python benchmarks/rows.py DATA/train.jsonl --rows 240 > train.jsonl
#     python benchmarks/rows.py DATA/test.jsonl --rows 200 > test.jsonl
#     raft-ray compare benchmarks/domains.yaml data.train=train.jsonl data.test=test.jsonl --run-dir runs/domain
extends: demo

data:
  on_bad_row: skip

refine:
  # The cosine of answers alone refuses nearly every sentence made from a name; key facts guard what it lets through.
  similarity_on: question_answer
  tau: 0.8
  attempts: 3
  gap: false

rollout:
  max_new_tokens: 32

learner:
  global_batch_size: 4
  # RAFT needs the second pass more than plain fine-tuning does.
  epochs: 2

compare:
  methods: [sft, sdft, opd, fapm, raft]
  seeds: [0, 1]
  grid_seeds: 1
  grid: {learner.lr: [1.0e-4, 2.0e-4]}
