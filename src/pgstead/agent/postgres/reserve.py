"""How the superuser gets in when no connection is left.

Patroni, the agents and the exporter are superusers too, and may have used up the reserve. WAL
senders have slots of their own (`max_wal_senders`), and one that is connected to a database runs
SQL, though only by the simple protocol. The ordinary lines of pg_hba.conf hold for it.
"""

NO_CONNECTION_LEFT = "too many clients"

AS_WAL_SENDER = {"replication": "database"}
"""Parameters of libpq."""

NOT_READY = ("is starting up", "not yet accepting connections", "in recovery mode")
"""What a server says that will accept connections in a moment (libpq gives no SQLSTATE here)."""

PASSING_REFUSALS = (
    *NOT_READY,
    "is shutting down",
    NO_CONNECTION_LEFT,
    "connection slots are reserved",
    "max_wal_senders",
)
"""What a server says that may accept the same login at another moment."""
