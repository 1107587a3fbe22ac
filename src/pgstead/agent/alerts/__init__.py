"""Alerts: what an agent watches, which message is due, and who sends it."""
