"""Lets rewinds and copies of slots use the superusers' reserve. For Patroni's process.

When applications hold all other connections, the role rewind is refused, and a former leader would
stay out. A rewind still uses that role where the superuser cannot log in, as on a source that
others manage. Slots are only copied from the cluster's own leader.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def _as_superuser(server: Any, auth: Any) -> dict[str, Any]:
    return {**auth, **{key: server.config.superuser[key] for key in ("username", "password")}}


def rewind_as_superuser() -> None:
    cursor = patroni_module("postgresql.connection").get_connection_cursor

    @wrapping(patroni_module("postgresql.rewind").Rewind)
    def _conn_kwargs(usual: Any, rewind: Any, member: Any, auth: Any) -> Any:
        privileged = usual(rewind, member, _as_superuser(rewind._postgresql, auth))  # noqa: SLF001
        try:
            with cursor(**privileged):
                return privileged
        except Exception:  # noqa: BLE001 - of either psycopg
            return usual(rewind, member, auth)

    @wrapping(patroni_module("postgresql").SlotsHandler)
    def _get_leader_connection_cursor(usual: Any, slots: Any, leader: Any) -> Any:
        """Patroni still makes the connection, since `subscribers.py` changes its statements."""

        def login(auth: Any) -> Any:
            return leader.conn_kwargs(_as_superuser(slots._postgresql, auth))  # noqa: SLF001

        return usual(slots, SimpleNamespace(conn_kwargs=login))
