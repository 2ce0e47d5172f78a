# RAFT as the paper describes it. The model rewrites each answer, the similarity filter alone accepts a rewrite, and a
# fuser joins it with the gold answer. None of raft-ray's guards, and none of the additions of `auto`, is used.
#   raft-ray run paper data.train=train.jsonl data.test=test.jsonl model.path=HuggingFaceTB/SmolLM3-3B
extends: raft

run:
  dir: runs/paper

refine:
  guarded: false
  require_key_facts: false
  entailment_model: null
  # The paper's fuser and judges are models of 32B parameters and more. Name yours in refine.models.
  fuser: self

teacher:
  # The paper's prompt (App. H), and the KL on all of the teacher's top K tokens.
  template: teacher
  mask_give_aways: false
