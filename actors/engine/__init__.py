"""vLLM engines, and the ways by which weights reach them."""
