"""Lets a rewind use the connections that are reserved for superusers. For Patroni's process.

When applications hold all others, the role rewind is refused, and a former leader would stay out.
That role is still used where the superuser cannot log in, as on a source that others manage.
"""

from __future__ import annotations

from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def rewind_as_superuser() -> None:
    cursor = patroni_module("postgresql.connection").get_connection_cursor

    @wrapping(patroni_module("postgresql.rewind").Rewind)
    def _conn_kwargs(usual: Any, rewind: Any, member: Any, auth: Any) -> Any:
        superuser = rewind._postgresql.config.superuser  # noqa: SLF001
        login = {key: superuser[key] for key in ("username", "password")}
        privileged = usual(rewind, member, {**auth, **login})
        try:
            with cursor(**privileged):
                return privileged
        except Exception:  # noqa: BLE001 - of either psycopg
            return usual(rewind, member, auth)
