# InstructReplay (arXiv 2611.32918): cross-entropy on the gold answers, plus 0.25 times the original model's KL on its own
# stored replies to general prompts, one for each row. Nothing is rewritten, and nothing is sampled during the steps.
#   raft-ray run replay data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
extends: sft

run:
  dir: runs/replay

distill:
  method: replay
