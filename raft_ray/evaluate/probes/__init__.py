"""The measurements that are taken from a model's answers. Each file here has one subclass of `Probe`.

A new measurement is a new file. Validation and the final evaluation run it, and every output shows its `measures`.
`raft_ray.evaluate.probing` has the interface.
"""
