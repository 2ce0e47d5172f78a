"""Decides whether a text states an answer, by its words, numbers, formulas, code and options."""
