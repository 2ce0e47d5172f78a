"""The pools of engines and the cache that stage 1, synthesis and the evaluation share."""
