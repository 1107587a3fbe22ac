"""How the connections of a PostgreSQL server are divided."""
