"""Hands a trained model to the programs that serve it, with the system prompt and decoding of its evaluation."""
