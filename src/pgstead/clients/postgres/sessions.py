"""The sessions of a server's clients, and ending them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime

from pgstead.clients.postgres.statements import Statements


@dataclass(frozen=True, slots=True)
class SessionSeen:
    """`role` is None once it was dropped, and `issuer` is that of the client's certificate.

    A session that `is_local` came through the socket. `slot` is the physical one that it reads.
    """

    pid: int
    began: datetime
    role: str | None = field(compare=False)
    application: str = field(default="", compare=False)
    is_local: bool = field(default=False, compare=False)
    issuer: str = field(default="", compare=False)
    slot: str = field(default="", compare=False)


class SessionStatements(Statements):
    """The part of `PostgresClient` that lists and ends sessions."""

    def sessions(self) -> list[SessionSeen]:
        """All that have logged in, replication too, except for this one."""
        rows = self.rows(
            "select pid, backend_start, usename::text, application_name, client_addr is null,"
            " coalesce(issuer_dn, ''), coalesce(slot_name::text, '')"
            " from pg_stat_activity left join pg_stat_ssl using (pid)"
            " left join pg_replication_slots on active_pid = pid and slot_type = 'physical'"
            " where backend_type in ('client backend', 'walsender') and usesysid is not null"
            " and pid <> pg_backend_pid()"
        )
        return [SessionSeen(*row) for row in rows]

    def upstream(self) -> tuple[str, str] | None:
        """The host and the slot from which this standby streams WAL now."""
        rows = self.rows(
            "select sender_host, slot_name from pg_stat_wal_receiver where status = 'streaming'"
        )
        return (rows[0][0], rows[0][1]) if rows else None

    def end_sessions(self, pids: Sequence[int]) -> None:
        """Tell them to end; their open transactions are rolled back."""
        self.rows("select pg_terminate_backend(pid) from unnest(%s::int[]) as pid", list(pids))
