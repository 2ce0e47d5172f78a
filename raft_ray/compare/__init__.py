"""A comparison of methods: its trainings, the choice of a point, intervals and paired tests, a verdict, and its files.

    plan.py -> points.py -> comparison.py -> findings.py -> output.py       derived.py

Knows nothing about Ray or how anything was measured; `actors/compare.py` drives it.
"""

from raft_ray.compare.derived import fapm
