"""Has models write the texts of a training before its first step."""
