"""The state: its tables, its lock, its history, and its export."""
