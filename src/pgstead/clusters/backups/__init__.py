"""The backups of a cluster: what the repository holds, and which of them a restore needs."""
