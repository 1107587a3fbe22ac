"""Upgrades of a cluster: versions, the order of its members, and the fallback."""
