"""Upgrades: newer packages, another major version of PostgreSQL, and its rollback."""
