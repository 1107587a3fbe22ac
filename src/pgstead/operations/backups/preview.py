"""Open a read-only copy of a server's data at an earlier moment, before a restore.

A copy is opened beside the data, for reading, and removed afterwards.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from pgstead.clusters.backups.catalog import LONGEST, call
from pgstead.connection import Connection, Endpoint
from pgstead.errors import PgsteadError
from pgstead.machine import path
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.operations.backups.restore import postgres_of, push_passwords
from pgstead.operations.backups.restore_plan import Restoring, Wanted, flush, make_plan, options
from pgstead.operations.backups.take import only_target
from pgstead.operations.session import Session, open_session
from pgstead.platforms.local.files import write_file
from pgstead.waiting import wait

PORT = 5433
"""Where the copy listens, on the address of the server that it is beside."""

NOTE = f"{NOTES}/preview"
"""Is there while the copy is open. A minute after its last touch, the copy is removed."""

TOUCH = 15.0
"""Seconds between two touches."""

T = TypeVar("T")


def preview(
    file: Path,
    wanted: Wanted,
    look: Callable[[Restoring, str], T],
    *,
    say: Callable[[str], None],
) -> T:
    """Open the data as it was; `look` gets what would be restored, and a URI to connect to.

    Raises `NotReady` if that moment is not reached, or there is no room for another copy.
    """
    with open_session(file) as session:
        session.must_be_at_home()
        session.must_exist()
        planned = make_plan(session, replace(wanted, overwrite=True))
        target = only_target(session, planned.target)
        flush(session, target, planned)
        push_passwords(session, target, planned.machine)
        say(f"restoring {planned.goal} beside the data of {planned.machine}")
        found = postgres_of(session, target)
        address, _, ca = found.servers[planned.machine]
        write_file(session.client_folder / "ca.crt", ca)
        role = found.access.superuser
        connection = Connection(
            Endpoint([(address, PORT)]),
            role.name,
            "postgres",
            session.client_folder / "ca.crt",
            session.client_folder / "preview.passfile",
            role.password,
        )
        write_file(connection.passfile, connection.passfile_lines())
        with _opened(session, planned, address):
            return look(planned, connection.uri())


@contextmanager
def _opened(session: Session, planned: Restoring, address: str) -> Iterator[None]:
    reach, machine = session.platform.reach(planned.machine), planned.machine
    over = threading.Event()

    def touch() -> None:
        while not over.wait(TOUCH):
            with suppress(PgsteadError):
                reach.run(("touch", path(NOTE)))

    with ThreadPoolExecutor(2, thread_name_prefix="preview") as pool:
        words = ("preview", address, str(PORT), *options(planned))
        copy = pool.submit(call, session, machine, *words, seconds=LONGEST)
        try:
            wait(
                lambda: copy.done() or reach.read(NOTE) is not None,
                deadline=LONGEST,
                what="the copy to be restored",
            )
            if copy.done():
                copy.result()
            pool.submit(touch)
            yield
        finally:
            over.set()
            call(session, machine, "end")
