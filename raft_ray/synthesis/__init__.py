"""The texts that a model writes before training: rehearsal prompts, rewordings and neighbours.

interface.py   what a kind of text provides, and how all kinds are cached, stored and resumed
catalogue.py   the table of kinds
subjects.py    the name that each question is about, which rewordings and neighbours both use
"""
