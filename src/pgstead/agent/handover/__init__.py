"""Hands the leader's role to a standby, or restarts the leader, while its clients wait."""
