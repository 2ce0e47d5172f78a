"""Keeps the functions that only programs of earlier releases call. `raft_ray.compat` has the tables of old names."""
