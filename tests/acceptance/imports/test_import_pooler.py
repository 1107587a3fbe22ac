"""A source that cannot be used, or not be followed, is told so with the true reason."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from pgstead.clusters.imports import replication
from pgstead.clusters.imports.sides import source_of
from pgstead.clusters.source.server import answers, session
from pgstead.errors import ClientError
from pgstead.spec.source_url import parse_url
from pgstead.waiting import wait
from support.backup_server import USER
from support.imports import NEEDS_SERVERS, Sides, Source, importing, sql
from support.lived_in import DATABASE

PGBOUNCER = shutil.which("pgbouncer", path="/usr/sbin")

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), NEEDS_SERVERS]


@contextmanager
def pooled(old: Source, ignored: str) -> Iterator[str]:
    """The URL of a PgBouncer in front of the source."""
    with socket.create_server((old.address, 0)) as free:
        port = free.getsockname()[1]
    file = old.certificate.parents[1] / "pgbouncer.ini"
    file.write_text(
        f"[databases]\n* = host={old.address} port={old.port} user=postgres"
        f" password='of the provider'\n[pgbouncer]\nlisten_addr = {old.address}\n"
        f"listen_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"ignore_startup_parameters = {ignored}\n"
    )
    with subprocess.Popen([str(PGBOUNCER), "--quiet", file], user=USER) as pooler:
        try:
            wait(lambda: answers(old.address, port), deadline=60, what="PgBouncer")
            yield f"postgresql://postgres@{old.address}:{port}/postgres?sslmode=prefer"
        finally:
            pooler.kill()


@pytest.mark.exhaustive
@pytest.mark.skipif(PGBOUNCER is None, reason="no pgbouncer")
def test_a_pooler_and_a_refused_replication_are_named(sides: Sides) -> None:
    for ignored in ("options,replication", "extra_float_digits"):
        _a_pooler_is_refused(sides, ignored)
    _only_a_login_without_replication_is_told_to_get_it(sides)


def _a_pooler_is_refused(sides: Sides, ignored: str) -> None:
    with pooled(sides.source, ignored) as url:
        sides.stack.environment["PGSTEAD_SOURCE"] = url
        assert "through a connection pooler" in importing(sides.stack, "--check", code=1)
        with pytest.raises(ClientError, match="connection pooler"), session(parse_url(url)):
            pass


def _only_a_login_without_replication_is_told_to_get_it(sides: Sides) -> None:
    old = sides.source
    sides.create("SELECT")
    assert "needs REPLICATION" in replication.refusal(source_of(old.application), DATABASE)
    assert replication.refusal(source_of(old.login), DATABASE) == ""
    with ExitStack() as senders:
        for _ in range(int(sql(old.uri(), "SHOW max_wal_senders"))):
            wait(lambda: _takes_sender(old, senders), deadline=60, what="a free WAL sender")
        said = replication.refusal(source_of(old.login), DATABASE)
    assert "max_wal_senders" in said
    assert "REPLICATION" not in said


def _takes_sender(old: Source, senders: ExitStack) -> bool:
    try:
        sender = psycopg.connect(old.login, dbname=DATABASE, replication="database")
    except psycopg.OperationalError:
        return False
    senders.callback(sender.close)
    return True
