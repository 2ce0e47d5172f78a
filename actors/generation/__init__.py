"""The pools of engines, the cache and the actor for likelihoods that stage 1, synthesis and the evaluation share."""
