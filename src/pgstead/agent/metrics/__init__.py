"""The exporter of PostgreSQL's metrics."""
