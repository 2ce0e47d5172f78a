"""Files that are written whole, JSON with readable errors, hashes, and the user's cache."""
