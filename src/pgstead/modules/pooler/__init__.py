"""The connection pooler on a machine."""
