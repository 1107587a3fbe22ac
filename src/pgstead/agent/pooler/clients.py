"""clients RUN ROLE...: prints where these roles' clients connect from, as JSON.

The pooler's port leads only to its newest process, so this asks each of them at its own socket.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Collection, Iterator
from contextlib import closing
from pathlib import Path

from pgstead.agent.daemon.libpq import Session, SqlError


def remote_clients(run: Path, roles: Collection[str]) -> Iterator[tuple[str, int]]:
    """The address and port of each, those of the console too."""
    for socket in run.glob("*/.s.PGSQL.1"):
        place = {"host": str(socket.parent), "port": "1", "options": ""}
        with closing(Session(**place, user="pgbouncer", dbname="pgbouncer")) as console:
            try:
                rows = console.rows("SHOW CLIENTS")
            except SqlError:
                if socket.exists():
                    raise
                continue  # a former process ends with its last client
        for client in (dict(zip(console.columns, row)) for row in rows):
            if client["user"] in roles and client["addr"] != "unix":
                yield client["addr"], int(client["port"])


if __name__ == "__main__":
    print(json.dumps(list(remote_clients(Path(sys.argv[1]), sys.argv[2:]))))
