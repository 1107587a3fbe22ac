"""refusals FILE: prints SQL that sums up the refused logins of FILE in PostgreSQL's log.

FILE has lines of PgBouncer's log. A load balancer's machine may have no agent, and only the primary
knows which roles exist and get in. So its agent counts these too (`postgres/refused_logins.py`).
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator

_CAUSES = {
    "SASL authentication failed": "password",
    "password authentication failed": "password",
    "login rejected": "allow_from",
    "no authentication method is found": "allow_from",
}
"""Its other errors come before it knows the role, or are PostgreSQL's own refusals."""

# The line has DATABASE/ROLE@ADDRESS:PORT. The pooler's own programs come from `unix(PID)`.
_REFUSAL = re.compile(
    r" WARNING C-\w+: [^/]*/([^\x00-\x1f]{1,63})@[][\da-f.:]+ pooler error: "
    f"({'|'.join(_CAUSES)})$"
)

_MOST_ROLES = 200

# To the pooler, these roles look like one with a wrong password.
_SHUT_OUT = (
    "WHEN NOT rolcanlogin THEN 'nologin' WHEN rolsuper OR rolreplication THEN 'privileged'"
    " WHEN rolvaliduntil < now() THEN 'expired'"
)


def logging_statements(lines: Iterable[str]) -> Iterator[str]:
    """Clients choose the names. So each byte is escaped, and only a role's name is logged."""
    matches = filter(None, map(_REFUSAL.search, lines))
    refusals = Counter((match[1], _CAUSES[match[2]]) for match in matches)
    for (role, cause), count in refusals.most_common(_MOST_ROLES):
        name = "".join(f"\\x{byte:02x}" for byte in role.encode())
        message = f'the pooler refused logins: {count} for %, of role "%"'
        yield (
            f"DO $$DECLARE role text = E'{name}'; cause text = (SELECT CASE {_SHUT_OUT}"  # noqa: S608
            f" ELSE '{cause}' END FROM pg_catalog.pg_roles WHERE rolname = role); BEGIN"
            f" IF cause IS NOT NULL THEN RAISE LOG '{message}', cause, role; END IF; END$$;"
        )


if __name__ == "__main__":
    with open(sys.argv[1], encoding="utf-8", errors="replace", newline="\n") as log:
        print("\n".join(logging_statements(log)))
