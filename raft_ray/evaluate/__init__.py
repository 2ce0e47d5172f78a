"""Evaluation metrics on plain data: texts, token ids, models and folders.

`actors.evaluate.evaluation` generates the answers and combines the measurements.
"""
