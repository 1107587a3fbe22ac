"""What a machine needs for backups: pgBackRest, and access to the repository."""
