"""Statistics, and functions of sequences."""
