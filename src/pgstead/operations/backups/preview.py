"""Open a read-only copy of a server's data at an earlier moment, before a restore.

A copy is opened beside the data, for reading, and removed afterwards.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pgstead.clients.postgres import Login, connect
from pgstead.clusters.backups import calls
from pgstead.clusters.backups.calls import LONGEST
from pgstead.connection import Connection, Endpoint
from pgstead.errors import PgsteadError, PlatformError, Refused, Unreachable
from pgstead.machine import path
from pgstead.membership import PREVIEW_PORT
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.operations.backups.restore import (
    postgres_of,
    prepare_source,
    push_passwords,
    request_of,
)
from pgstead.operations.backups.restore_plan import Restoring, Wanted, flush, make_plan
from pgstead.operations.backups.restore_source import Source, own_settings, point_to
from pgstead.operations.backups.take import fit_standbys, only_target
from pgstead.operations.session import Session, open_session
from pgstead.platforms.base import Platform
from pgstead.platforms.local.files import write_file
from pgstead.reach.base import as_user
from pgstead.spec.nearest import did_you_mean
from pgstead.waiting import in_background, wait

PORT = PREVIEW_PORT
"""Where the copy listens without a `port_offset`, on the address of the server beside it."""

NOTE = f"{NOTES}/preview"
"""Is there while the copy is open. A minute after its last touch, the copy is removed."""

TOUCH = 15.0
"""Seconds between two touches."""


_PORT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class OpenCopy:
    """`here` has its paths on the `machine`, as `agent/backups/preview.py` reports them."""

    machine: str
    login: Login
    here: Mapping[str, Any]


def preview[T](
    file: Path,
    wanted: Wanted,
    look: Callable[[Restoring, str], T],
    *,
    say: Callable[[str], None],
) -> T:
    """Call `look` with what `previewed` gives, while the copy is open."""
    with previewed(file, wanted, say=say) as (planned, uri):
        return look(planned, uri)


@contextmanager
def previewed(
    file: Path,
    wanted: Wanted,
    *,
    say: Callable[[str], None],
    on_standby: bool = False,
    database: str | None = None,
) -> Iterator[tuple[Restoring, str]]:
    """Open the data as it was; gives what would be restored, and a URI to connect to.

    A copy of only one `database` is always made `on_standby`, if there is one.
    Raises `NotReady` if that moment is not reached, or there is no room for another copy.
    """
    with open_session(file) as session:
        session.ownership.must_be_original()
        session.must_exist()
        planned = make_plan(session, replace(wanted, overwrite=True))
        target = only_target(session, planned.target)
        flush(session, target, planned)
        if database is not None:
            making = copy_of_database(session, planned, database, say)
        elif on_standby:
            making = spare_copy(session, planned, say)
        else:
            making = _copy_on(session, planned, say, {})
        with making as copy:
            login = copy.login
            write_file(session.client_folder / "ca.crt", login.ca)
            connection = Connection(
                Endpoint([(login.host, login.port)]),
                login.user,
                database or "postgres",
                session.client_folder / "ca.crt",
                session.client_folder / "preview.passfile",
                login.password,
            )
            write_file(connection.passfile, connection.passfile_lines())
            yield planned, connection.uri()


@contextmanager
def copy_of_database(
    session: Session, planned: Restoring, name: str, say: Callable[[str], None]
) -> Iterator[OpenCopy]:
    """A `spare_copy` with the database that had that name. Raises `Refused` if none had."""
    with spare_copy(session, planned, say, only=[name]) as copy:
        with connect(copy.login) as server:
            names = [
                found for (found,) in server.rows("SELECT datname FROM pg_catalog.pg_database")
            ]
        if name not in names:
            raise Refused(
                f"there was no database {name} at {planned.goal}{did_you_mean(name, names)}",
                hint="name an earlier moment; `pgstead undo` lists drops",
            )
        yield copy


@contextmanager
def spare_copy(
    session: Session, planned: Restoring, say: Callable[[str], None], **request: Any
) -> Iterator[OpenCopy]:
    """A copy on the first standby that has room, or else on the leader; it leaves room there."""
    standbys = fit_standbys(session, only_target(session, planned.target))
    *others, last = dict.fromkeys((*standbys, planned.machine))
    request = {**request, "spares": True}
    with ExitStack() as stack:
        for machine in others:
            try:
                making = _copy_on(session, replace(planned, machine=machine), say, request)
                copy = stack.enter_context(making)
                break
            except (calls.Failed, PlatformError, Unreachable) as error:
                if isinstance(error, calls.Failed) and error.kind != "no room":
                    raise
                say(error.message)
        else:
            making = _copy_on(session, replace(planned, machine=last), say, request)
            copy = stack.enter_context(making)
        yield copy


@contextmanager
def _copy_on(
    session: Session, planned: Restoring, say: Callable[[str], None], request: Mapping[str, Any]
) -> Iterator[OpenCopy]:
    target, machine = only_target(session, planned.target), planned.machine
    found = postgres_of(session, target)
    (address, _, ca), role = found.servers[machine], found.access.superuser
    port = session.facts.port(PORT)
    if request:  # a user may reach a preview by other ways
        _check_port(machine, address, port)
    push_passwords(session, target, machine, planned.dropping)
    say(f"restoring {planned.goal} beside the data of {machine}")
    with _from_source(session, planned) as reads:
        request = {**request_of(planned), **request, "address": address, "port": port}
        with opened(session.platform, machine, request, reads, say) as report:
            login = Login(address, port, role.name, role.password, ca)
            yield OpenCopy(machine, login, report["here"])


def _check_port(machine: str, address: str, port: int) -> None:
    """Nothing listens yet, so a refusal is the right answer. A firewall gives another, or none."""
    try:
        socket.create_connection((address, port), _PORT_SECONDS).close()
    except ConnectionError:
        pass
    except OSError:
        raise Unreachable(
            f"this computer cannot reach port {port} of {machine}, where the copy would listen",
            hint=f"open that port of {address} in the firewall, as that of PostgreSQL is",
        ) from None


@contextmanager
def _from_source(session: Session, planned: Restoring) -> Iterator[dict[str, str]]:
    """Have the machine read the backup's cluster and repository, as `prepare_source` does."""
    if planned.system is None:
        yield own_settings(session, planned.source)
        return
    try:
        yield prepare_source(session, planned)
    finally:
        point_to(session, planned.machine, Source(), None, "")


@contextmanager
def opened(
    platform: Platform,
    machine: str,
    request: Mapping[str, Any],
    reads: Mapping[str, str],
    say: Callable[[str], None],
) -> Iterator[Mapping[str, Any]]:
    """Keep a copy open; gives its report. `request` is for `agent/backups/preview.py`."""
    job = os.urandom(8).hex()
    reach = platform.reach(machine)
    over = threading.Event()
    report: dict[str, Any] = {}

    @in_background()
    def run() -> None:
        calls.ask(platform, machine, "preview", timeout=LONGEST, **request)

    @in_background()
    def touch() -> None:
        while not over.wait(TOUCH):
            with suppress(PgsteadError):
                reach.run(as_user("postgres", ("touch", "-c", path(NOTE))))

    def is_open() -> bool:
        report.update(calls.report_of(platform, machine, job))
        return copy.done() or "open" in report

    request = {**request, "server": {**reads, "job": job}}
    with ThreadPoolExecutor(2, thread_name_prefix="preview") as pool:
        copy = pool.submit(run)
        copy.add_done_callback(lambda _: over.set())
        try:
            wait(
                is_open,
                deadline=LONGEST,
                what="the copy to be restored",
                error=lambda: report.get("progress"),
                interval=(0.2, 1.0),
            )
            if copy.done():
                copy.result()
            for remark in report.get("remarks", ()):
                say(remark)
            pool.submit(touch)
            yield report
        finally:
            calls.end(platform, machine, job, over)
            over.set()
