# RAFT for a 3B model on one GPU of 80 GB. The roles share the GPU: they take turns while max_staleness is 0.
#   raft-ray run single_gpu data.train=train.jsonl data.test=test.jsonl
extends: raft

run:
  dir: runs/single_gpu

model:
  # A Hugging Face name or folder.
  path: HuggingFaceTB/SmolLM3-3B

refine:
  # Stage 1 has the GPU alone.
  batch: 256

rollout:
  max_new_tokens: 512
  # Shares of the one GPU; together they may not exceed 1.
  num_gpus: 0.25
  # vLLM reserves this share of the GPU's memory for weights and KV cache. The learner needs nearly all the rest.
  gpu_memory_utilization: 0.13

teacher:
  num_gpus: 0.15

learner:
  num_gpus: 0.6
  schedule: cosine
  warmup_steps: 10

distill:
  max_lambda: 100.0

sync:
  # A hot adapter with LoRA, CUDA IPC on a shared GPU, NCCL across GPUs. If that fails, the run takes the object store.
  backend: auto
  adapter: auto

eval:
  # Each call lasts as long as its longest answer, however few others there are.
  batch: 256
  domain_max_new_tokens: 256
  ifeval_max_new_tokens: 1024
  general_max_new_tokens: 512
