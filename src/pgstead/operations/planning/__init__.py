"""Before anything changes: check a stack file, and plan what `up` would do."""
