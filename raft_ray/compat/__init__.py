"""Keeps the configs, run folders and programs of earlier releases working. `docs/upgrading.md` is the user's view."""
