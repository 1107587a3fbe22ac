"""The connection pooler: what starts it, and what its console says."""
