"""The service `agent` beside each PostgreSQL server: one file for each of its tasks."""
