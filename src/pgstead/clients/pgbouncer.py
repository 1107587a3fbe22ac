"""PgBouncer's console: how many clients it has, and how long they wait."""

from __future__ import annotations

from dataclasses import dataclass, replace

from pgstead.clients.postgres import Login, verified
from pgstead.clients.tls import pem_file
from pgstead.errors import ClientError

CONSOLE = "pgbouncer"
SECONDS = 3


@dataclass(frozen=True, slots=True)
class Pools:
    """All pools together: clients, connections to the server, and the longest wait in seconds."""

    clients: int
    connections: int
    waits: float

    def __str__(self) -> str:
        """E.g. `40 pooled clients on 5 connections`."""
        clients = "1 pooled client" if self.clients == 1 else f"{self.clients} pooled clients"
        found = f"{clients} on {self.connections} connection{'' if self.connections == 1 else 's'}"
        return f"{found}, the longest waits for {self.waits:.0f} s" if self.waits >= 1 else found


def pools(login: Login) -> Pools:
    """What the pooler says of its pools. Raises `ClientError` if it does not answer."""
    import psycopg  # noqa: PLC0415 - heavy: a tenth of a second

    try:
        with (
            pem_file(login.ca) as ca,
            psycopg.connect(
                **verified(replace(login, database=CONSOLE), ca, SECONDS),
                autocommit=True,
                cursor_factory=psycopg.ClientCursor,  # the console knows the simple protocol only
            ) as connection,
        ):
            cursor = connection.execute("SHOW POOLS")
            names = [column.name for column in cursor.description or ()]
            rows = [dict(zip(names, row, strict=True)) for row in cursor]
    except psycopg.Error as error:
        raise ClientError(f"{login}: {str(error).splitlines()[0]}") from None
    found = [row for row in rows if row["database"] != CONSOLE]

    def total(prefix: str) -> int:
        states = (f"{prefix}_{state}" for state in ("active", "waiting", "idle", "used"))
        return sum(int(row.get(state, 0)) for row in found for state in states)

    waits = max((int(row["maxwait"]) for row in found), default=0)
    return Pools(total("cl"), total("sv"), float(waits))
