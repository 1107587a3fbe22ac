"""Access to a running machine: push, run, read, follow."""
