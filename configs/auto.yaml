# The stages of RAFT that suit your data, with rehearsal, written messages and damped updates, fitted to your machine (docs/auto.md):
#   raft-ray run auto data.train=train.csv data.test=test.csv
# `raft-ray show-config` says what is chosen and why. Any key that you set wins.
run:
  dir: runs/auto
  auto:
    # From the questions and answers together.
    - data.teaches
    - eval.table_rows
    - eval.every
    - eval.keep
    - eval.best_by
    - eval.validation_rows
    - eval.validation_ifeval_rows
    # From the table's language.
    - data.language
    - refine.entailment_model
    - eval.entailment_model
    # From the answers' kind and the lengths of the rows.
    - distill.target
    - distill.off_policy
    - refine.solve
    - refine.fuser
    - refine.may_omit
    - refine.tau
    - refine.attempts
    - refine.fallback_model
    - distill.method
    - distill.balance
    - distill.fixed_lambda
    - distill.tail_bucket
    - distill.rewordings
    - distill.pool.rows
    - distill.pool.count
    - distill.pool.weight
    - distill.refusal
    - distill.damping.rank
    - distill.neighbours.rows
    - distill.neighbours.count
    - distill.neighbours.weight
    - distill.neighbours.front_load
    - distill.rehearsal.rows
    - distill.rehearsal.kind
    - distill.rehearsal.max_drift
    - learner.beta2
    - rollout.max_new_tokens
    - refine.max_new_tokens
    - distill.rehearsal.max_new_tokens
    - distill.rehearsal.weight
    - eval.domain_max_new_tokens
    - data.max_prompt
    - data.max_answer
    - model.context
    # From the number of rows and the model's size.
    - learner.global_batch_size
    - learner.epochs
    - learner.learned_at
    - learner.warmup_steps
    - learner.lr
    - learner.measure_lr
    - distill.rehearsal.count
    - distill.rehearsal.prompts
    # From the machine.
    - model.path
    - model.dtype
    - rollout.actors
    - rollout.tensor_parallel
    - teacher.actors
    - rollout.num_gpus
    - rollout.gpu_memory_utilization
    - rollout.sleep_mode
    - rollout.kv_cache_gib
    - teacher.num_gpus
    - teacher.place
    - teacher.path
    - learner.num_gpus
    - learner.num_workers
    - learner.zero_stage
    - learner.max_tokens_per_microbatch
    - learner.lora.rank
    - learner.lora.base
    - learner.lora.target_modules
    - sync.max_staleness
    - sync.backend
    - sync.adapter
    - rollout.timeout
    - teacher.timeout
    - learner.timeout
    - sync.timeout
    - refine.batch
    - eval.batch
    - eval.ifeval_rows
    - eval.ifeval_max_new_tokens
    - eval.general_rows
    - eval.general_max_new_tokens

refine:
  by_kind: true
  # The teacher's trial below says whether the reference is used.
  gap: false

teacher:
  reference: auto
  on_long_reference: shorten

learner:
  schedule: linear

distill:
  method: raft
  # The paper's balance gives the KL as much weight as the cross-entropy, which slows the learning of new facts.
  max_lambda: 0.25
  rehearsal:
    front_load: 0.5
