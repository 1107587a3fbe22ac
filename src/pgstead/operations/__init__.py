"""The operations that a user runs on a stack: a file per operation."""
