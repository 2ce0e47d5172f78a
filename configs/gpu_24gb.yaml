# RAFT for a 3B model with LoRA on one GPU of 24 GB:
#   raft-ray run gpu_24gb data.train=train.jsonl data.test=test.jsonl
# or for one of 8B, which the learner holds in 4 bits:
#   raft-ray run gpu_24gb data.train=train.jsonl data.test=test.jsonl model.path=meta-llama/Llama-3.1-8B-Instruct \
#     learner.lora.base=4bit learner.graphs=two_pass rollout.gpu_memory_utilization=0.9
# What each role takes: raft-ray doctor gpu_24gb
extends: single_gpu

run:
  dir: runs/gpu_24gb

model:
  path: Qwen/Qwen2.5-3B-Instruct

rollout:
  num_gpus: 0.4
  # Engine and learner take turns: each has nearly all of the memory while the other's lies in the machine's.
  sleep_mode: true
  gpu_memory_utilization: 0.85

teacher:
  # The learner's frozen weights are the teacher. The share is the evaluation's.
  place: learner
  num_gpus: 0.25
  tokens: 2048

learner:
  num_gpus: 0.35
  # Ten times that of full weights.
  lr: 5.0e-5
  lora:
    rank: 16
  # The graphs of a whole step fit, so that each row is forwarded once.
  graphs: keep_graph
