"""What a machine needs for the connection pooler."""
