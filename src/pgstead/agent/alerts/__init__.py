"""Alerts: which problems there are, which message is due, and who sends it."""
