"""Bring a database in from another PostgreSQL: what is said to both servers."""
