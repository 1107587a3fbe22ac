"""A copy of the data at an earlier moment that is open for reading, beside the server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from pgstead.agent.backups.copies import (
    alone,
    read_manifest,
    running_max_wal_size,
    throwaway_copy,
    with_source,
)
from pgstead.agent.backups.held_commit import hold_commit
from pgstead.agent.backups.processor import processor_warnings
from pgstead.agent.backups.recovery import HandStarted, Replay, settings_for
from pgstead.agent.backups.replacement import RestoreRequest
from pgstead.agent.backups.server import Server
from pgstead.agent.backups.transactions import subtransactions
from pgstead.agent.backups.watch import Watch

_FORSAKEN = 60
"""Seconds after the last touch of its note when a preview ends: pgstead is gone."""


def open_preview(
    server: Server,
    *,
    address: str,
    port: int,
    spares: bool = False,
    only: Sequence[int | str] = (),
    held: Mapping[str, Any] | None = None,
    **wanted: Any,
) -> None:
    """Open what a restore would bring, report that, and remove it when told to stop.

    One that `spares` the server leaves it as much room as a check does. It may hold `only` some
    databases. `held` is the commit before which it stops, if that is to become a prepared
    transaction.
    """
    request, server = RestoreRequest(**wanted), with_source(server)
    if spares:
        server = replace(server, max_wal_size=running_max_wal_size(server))
    made = throwaway_copy(server, ".preview", request.labels, request.wal, only)
    with alone(server, "previewing"), made as (copy, skipped):
        settings = settings_for(server, copy) | {
            "listen_addresses": address,
            "port": str(port),
            "ssl": "on",
            "ssl_cert_file": f"{server.tls}/server.crt",
            "ssl_key_file": f"{server.tls}/server.key",
            "default_transaction_read_only": "on",
            "fsync": "off",
        }
        with HandStarted(server, copy, settings) as postgres:

            def hold() -> None:
                if held is not None:
                    children = subtransactions(server, **held["commit"])
                    hold_commit(postgres, held["xid"], held["database"], children)

            Replay(postgres, request.wal).run(request.timeline, request.target, before_queries=hold)
            postgres.set_passwords()
            if not only:  # otherwise only pgstead reads it, by whole tables or by keys
                written_on = read_manifest(server, copy.label).processor
                skipped.extend(processor_warnings(postgres, written_on))
            here = {
                "programs": server.programs,
                "folder": copy.root,
                "sockets": server.sockets,
                "passfile": server.pgpass,
            }
            try:
                server.touch("preview")
                server.report("it is open", open=True, remarks=skipped, here=here)
                while postgres.runs(0.5) and (server.age("preview") or 0) < _FORSAKEN:
                    if spares:
                        Watch(server, copy.folders).check_room()
            finally:
                server.forget("preview")
