"""A comparison of methods: its trainings, its findings in words, and its files.

    plan.py -> evaluate/points.py -> evaluate/comparison.py -> findings.py -> output.py       derived.py

`actors/compare.py` drives it.
"""
