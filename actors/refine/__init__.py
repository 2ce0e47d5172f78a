"""Runs stage 1 on Ray, and the models that write texts before training."""
