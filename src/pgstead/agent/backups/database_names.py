"""Keeps names of databases from pgBackRest that would make its backup unreadable.

It writes each name unquoted as a key of the backup's manifest, where a line break, `[` and `=` have
a meaning. It needs the names only to restore single databases, which pgstead names by OID. No
option leaves them out, so its session goes through a socket that changes the one query for them.
"""

from __future__ import annotations

import select
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from pgstead.agent.backups.server import Server

_IS_UNFIT = r"datname ~ '=|\[|\n'"

_NAME = b"datname::text"
"""In the query of dbList, in pgBackRest's db/db.c."""

_FIT_NAME = f"CASE WHEN {_IS_UNFIT} THEN oid::text ELSE datname::text END".encode()


@contextmanager
def with_fit_names(server: Server) -> Iterator[Server]:
    """The server for one backup: that same one, unless a database has such a name."""
    if not server.sql(f"SELECT oid FROM pg_database WHERE {_IS_UNFIT}"):
        yield server
        return
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/.s.PGSQL.{server.port}")
        listener.listen()
        threading.Thread(target=_relay_session, args=(listener, server), daemon=True).start()
        try:
            yield replace(server, sockets=folder)
        finally:
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)  # which ends `accept`


def _relay_session(listener: socket.socket, server: Server) -> None:
    """The client sends each query whole, and waits for its answer."""
    with (
        suppress(OSError),
        listener.accept()[0] as client,
        socket.socket(socket.AF_UNIX) as backend,
    ):
        listener.close()
        backend.connect(f"{server.sockets}/.s.PGSQL.{server.port}")
        while True:
            sender = select.select([client, backend], [], [])[0][0]
            message = sender.recv(1 << 16)
            if not message:
                return
            if sender is client and message.startswith(b"Q"):
                query = message[5:].replace(_NAME, _FIT_NAME)
                message = b"Q" + (len(query) + 4).to_bytes(4, "big") + query
            (backend if sender is client else client).sendall(message)
