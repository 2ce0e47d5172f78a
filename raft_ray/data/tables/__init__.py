"""Finds the question and the answers in a record of any table."""
