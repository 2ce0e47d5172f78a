"""Reads the messages, turns and tools of a chat."""
