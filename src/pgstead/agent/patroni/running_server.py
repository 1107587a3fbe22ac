"""The parameters of a server that Patroni finds running, as after its own crash. For its process.

Patroni reads them from its own session, and writes them into a standby's postgresql.conf. That
session shows 0 for all that concerns TCP, since it is on a Unix socket. It also hides what it sets
itself, such as `statement_timeout`, and what ALTER ROLE or ALTER SYSTEM has set.
"""

from __future__ import annotations

from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def keep_given_parameters() -> None:
    @wrapping(patroni_module("postgresql").ConfigHandler)
    def load_current_server_parameters(usual: Any, config: Any) -> None:
        given = config._server_parameters  # noqa: SLF001
        usual(config)
        config._server_parameters.update(given)  # noqa: SLF001
