"""Marks code that OpenStack's user data does without, since it could never run there."""

IS_WHOLE = True
"""Code below `if IS_WHOLE:` is left out of a cluster member's agent, and out of `pgstead-host` on a
machine without PostgreSQL. Those know no hosts there, and no checks, backups or timeline."""

WHOLE_ONLY = "IS_WHOLE"
"""That condition, for `agent.joined`."""
