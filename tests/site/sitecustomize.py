"""Run first by every Python process that a test starts, also by those of Ray: `conftest.py` names this folder."""

import gc

# By default Python searches the millions of objects of torch, Ray and vLLM for garbage again and again.
gc.set_threshold(50_000, 20)
