"""Notice a connection pooler in front of a source.

pgstead's sessions need their own settings (`pgoptions`), and replication needs a server's own port.
A pooler refuses those settings, or drops them.
"""

from __future__ import annotations

import re

REASON = "is reached through a connection pooler, which does not pass on a session's settings"
HINT = "put the host and port of PostgreSQL itself into the URL; providers call that `direct`"

# Whether the settings have arrived, and the session's process. The search path may be any.
IS_DIRECT = """
SELECT source OPERATOR(pg_catalog.=) 'client', pg_catalog.pg_backend_pid()
FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'exit_on_error'"""


def has_refused(error: str) -> bool:
    """Whether a failed login has the words of PgBouncer, or of RDS Proxy, for those settings."""
    return bool(re.search("unsupported (startup|options) parameter|command-line options", error))
