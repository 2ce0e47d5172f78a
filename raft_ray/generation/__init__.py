"""The requests, cache, embedder and endpoints that stage 1, synthesis and the evaluation share."""
