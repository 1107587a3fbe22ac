"""Backups on a machine: pgBackRest, and access to the repository."""
