"""Backups, the WAL archive and recovery: one program, which begins in `main.py`."""
