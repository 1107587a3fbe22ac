"""Copies of the state, and its lock."""
