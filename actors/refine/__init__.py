"""Runs stage 1 on Ray."""
