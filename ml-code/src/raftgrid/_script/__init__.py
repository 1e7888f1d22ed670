"""Reads the source of a user's script, to refuse mistakes that no run shows."""
