run:
  dir: /mnt/shared/runs/raft
  seed: 0
  resume: false
  allow_changes: false
  storage: null
  trackers:
  - tensorboard
  baselines: []
  overrides: {}
  ray_address: auto
  wait_for_nodes: false
  local_cpus: null
  auto: []
  earlier: null
model:
  path: HuggingFaceTB/SmolLM3-3B
  revision: null
  adapter: null
  dtype: bfloat16
  context: 4096
  thinking: false
  date: '2027-01-04'
  trust_remote_code: false
  allow_pickle: false
data:
  train: ???
  test: null
  columns:
    prompt: null
    input: null
    answer: null
    answers: answers
    choices: choices
    messages: null
    reasoning: null
  train_split: train
  test_split: test
  streaming: false
  on_bad_row: error
  max_prompt: 1024
  max_answer: 1024
  limit: null
  turns: all
  system: null
  encoding: null
  reader: 3
  teaches: auto
refine:
  enabled: true
  tau: 0.8
  rewriter: self
  fuser: self
  judges:
  - embedding
  - key_facts
  models: {}
  embedder: wordllama
  similarity_on: answer
  require_key_facts: true
  refuse_invented: true
  attempts: 1
  candidates: 2
  rounds: 2
  stop_score: 0.8
  candidate_gold: false
  candidate_rewrite: true
  temperature: 0.3
  fuse_temperature: 0.5
  max_new_tokens: 128
  rewrite_prompt: rewrite
  fuse_prompt: fuse
  judge_prompt: judge
  judge_max_new_tokens: 256
  guards:
    repetition: 0.25
    shortest: 0.2
    longest: 5.0
    leaks:
    - reference answer
    - reference knowledge
    - gold answer
    - provided answer
    - original answer
    - rewritten answer
    - in my own words
    - in your own words
    - as an AI language model
    language: 0.02
    script: 0.3
  gap: true
  actors: 4
  workers: 8
  max_workers: null
  batch: 256
  by_kind: false
  entailment_model: cross-encoder/nli-deberta-v3-xsmall
  refuse_added_claims: true
rollout:
  actors: 4
  min_actors: null
  max_actors: null
  batch_rows: null
  max_new_tokens: 512
  temperature: 1.0
  top_p: 1.0
  num_cpus: 1.0
  num_gpus: 1.0
  threads: null
  tensor_parallel: 1
  kv_cache_gib: 1.0
  gpu_memory_utilization: 0.85
  sleep_mode: false
  timeout: 600.0
  max_restarts: 10
  max_failures: 2
teacher:
  place: own
  actors: 2
  path: null
  template: teacher
  reference_dropout: 0.0
  on_long_reference: error
  tokens: 4096
  num_cpus: 1.0
  num_gpus: 1.0
  threads: null
  timeout: 600.0
  max_restarts: 10
  reference: template
  reference_turns: 2
learner:
  num_workers: 8
  zero_stage: 2
  global_batch_size: 64
  lr: 5.0e-06
  epochs: 3
  max_steps: null
  optimizer: adamw
  weight_decay: 0.01
  beta1: 0.9
  beta2: 0.999
  grad_clip: 1.0
  warmup_steps: 10
  schedule: cosine
  max_tokens_per_microbatch: 4096
  share_prompt: null
  dropout: false
  lora:
    rank: 0
    alpha: 32
    dropout: 0.0
    target_modules: all-linear
    rslora: false
    base: full
    dora: false
  graphs: auto
  gradient_checkpointing: true
  offload: []
  liger: false
  checkpoint_every: 0
  checkpoint_minutes: 30.0
  checkpoint_grace: 120.0
  keep: 2
  max_restarts: 10
  num_cpus: 1.0
  num_gpus: 1.0
  threads: null
  timeout: 1800.0
distill:
  method: raft
  target: auto
  loss: ce
  temperature: 1.5
  top_k: 512
  balance: ema
  drift_budget: 0.05
  ema_beta: 0.9
  fixed_lambda: 1.0
  max_lambda: 100.0
  off_policy: false
  rehearsal:
    rows: 0
    every: 1
    kind: rollout
    prompts: self
    split: train
    count: 1000
    forms: 0.5
    max_new_tokens: 128
    weight: 2.0
    front_load: 0.0
  rewordings: 0
  ema_lag: false
  neighbours:
    rows: 0
    count: 128
    general: null
    weight: 1.0
  damping:
    rank: 0
  reworder: self
  openings: false
  earlier_rows: 6
sync:
  max_staleness: 1
  backend: auto
  checksum: true
  in_flight: false
  adapter: auto
  timeout: 300.0
eval:
  enabled: true
  domain_rows: null
  domain_max_new_tokens: 256
  domain_metric: auto
  ifeval_rows: null
  ifeval_max_new_tokens: 1024
  ifeval_samples: 1
  mmlu: null
  mmlu_rows: null
  mmlu_shots:
  - 0
  - 5
  general: null
  general_rows: null
  general_max_new_tokens: 512
  judges: []
  judge_prompt: judge_domain
  judge_max_new_tokens: 256
  open: null
  open_rows: null
  open_max_new_tokens: 512
  open_prompt: judge_open
  temperature: 0.0
  batch: 256
  samples: 5
  every: 0
  validation: null
  validation_rows: 64
  validation_ifeval_rows: 64
  keep: last
  max_drift: null
  patience: null
  entailment_model: cross-encoder/nli-deberta-v3-xsmall
  facts_rows: null
  table_rows: 0
  best_by: accuracy
  base: null
compare:
  methods:
  - sft
  - sdft
  - opd
  - fapm
  - raft
  models: {}
  seeds:
  - 0
  overrides: {}
  grid: {}
  grid_seeds: null
  validation: 0.5
  source: sft
  sparsity: 0.9
  alphas:
  - 0.25
  - 0.5
  - 0.75
