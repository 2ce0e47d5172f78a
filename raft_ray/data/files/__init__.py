"""Locates data sources, and streams the records of their files."""
