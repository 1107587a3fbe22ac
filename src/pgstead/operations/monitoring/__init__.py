"""Watch a stack: its alerts, metrics, logs, sessions and statements."""
