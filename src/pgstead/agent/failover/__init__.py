"""Fencing a silent leader through its standbys; docs/agent.md explains the protocol."""
