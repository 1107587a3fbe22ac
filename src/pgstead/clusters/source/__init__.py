"""A PostgreSQL that pgstead does not manage, and that a cluster follows by its URL."""
