"""Stage 2, answer-conditioned on-policy distillation: its losses, order and bookkeeping. `actors.distill` runs it."""
