"""Marks code that OpenStack's user data does without: it could never run there, or has no room."""

IS_WHOLE = True
"""Code below `if IS_WHOLE:` is left out of a cluster member's agent, of the exporter, of Patroni's
process, and of `pgstead-host` on a machine without PostgreSQL. These know no hosts there, and
have no checks, backups or timeline."""

WHOLE_ONLY = "IS_WHOLE"
"""That condition, for `agent.joined`."""
