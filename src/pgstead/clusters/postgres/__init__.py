"""Inside PostgreSQL: roles, databases, extensions, parameters and pg_hba.conf."""
