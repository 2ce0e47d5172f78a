# The paper's main table on one domain: the base, SFT, SDFT, on-policy distillation, FAPM and RAFT, by domain accuracy,
# IFEval and judged open questions. It is planned for one GPU of 80 GB.
#   raft-ray compare paper_table data.train=train.jsonl data.test=test.jsonl
extends: paper

run:
  dir: runs/paper_table

model:
  path: HuggingFaceTB/SmolLM3-3B

data:
  # The size of the paper's domain sets.
  limit: 2000

compare:
  methods: [sft, sdft, opd, fapm, raft]

eval:
  # The paper has three judges of 32B parameters and more. Describe yours in refine.models, and name them here.
  judges: [self]
  domain_metric: judged
  domain_max_new_tokens: 256
  ifeval_max_new_tokens: 1024
  # The paper asks MS-Bench. A file of its questions, or of MT-Bench's, can take the place of the shipped ones.
  open: builtin
