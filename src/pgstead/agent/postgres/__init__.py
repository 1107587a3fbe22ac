"""What runs beside a PostgreSQL server."""
