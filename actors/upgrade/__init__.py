"""Migrates the run folders of earlier releases, and keeps their functions that need a cluster."""
