"""The connection pooler, in front of HAProxy or of a standalone server.

PgBouncer takes each client's key from its own login, and logs in to PostgreSQL with it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from pgstead.certificates import KeyPair
from pgstead.machine import (
    Directory,
    File,
    OnChange,
    Package,
    Probe,
    Service,
    Software,
    User,
    binary,
    path,
)
from pgstead.membership import PAUSE_SECONDS, POOLER
from pgstead.modules.parts.certificates import tls_files
from pgstead.modules.parts.hba import ANYWHERE
from pgstead.modules.parts.scripts import call, folders, script
from pgstead.passwords import unambiguous
from pgstead.render import render
from pgstead.spec.cluster import Pooler

__all__ = ["pooler_software"]

FOLDER = "/etc/pgbouncer"
CONFIGURATION = f"{FOLDER}/pgstead.ini"
USERS = f"{FOLDER}/users"
RULES = f"{FOLDER}/rules"
TLS = f"{FOLDER}/tls"
RUN = "/run/pgbouncer"
VERSION = f"{RUN}/version.ini"
SPARE_FILES = 1000
"""For connections to servers, and what a program has open anyway."""


def pooler_software(
    pooler: Pooler,
    server: tuple[str, int],
    pair: KeyPair,
    *,
    listen: str,
    password: str,
    allow_from: Sequence[str],
    user: str,
    install: bool,
) -> Software:
    """PgBouncer in front of `server`, with the certificate `pair`; it runs as `user`."""
    address, port = server
    texts = {"ca.crt": pair.ca, "server.crt": pair.certificate, "server.key": pair.key}
    text = render(
        "pgstead.modules.pooler",
        "pgbouncer.ini.j2",
        address=address,
        port=port,
        listen=listen,
        pooler=pooler,
        role=POOLER,
        users=path(USERS),
        rules=path(RULES) if allow_from else "",
        tls=path(TLS),
        version=path(VERSION),
    )
    start = script(
        "pooler/pgbouncer.sh.j2",
        service="pgbouncer",
        program=binary("pgbouncer"),
        mode=pooler.mode,
        version_file=path(VERSION),
        log_pipe=path(f"{RUN}/log"),
        pause_seconds=PAUSE_SECONDS,
        files=pooler.max_clients + SPARE_FILES,
        configuration=path(CONFIGURATION),
    )
    password = unambiguous(password).replace('"', '""')
    return Software(
        packages=(Package("pgbouncer"),) if install else (),
        users=(User(user),),
        directories=(
            *folders(),
            Directory(FOLDER, mode=0o750, owner=user),
            Directory(TLS, mode=0o750, owner=user),
            Directory(RUN, mode=0o755, owner=user),
        ),
        files=(
            _file(CONFIGURATION, text, user),
            _file(USERS, f'"{POOLER}" "{password}"\n', user, secret=True),
            start,
            *_rules(allow_from, user),
            *tls_files(TLS, texts, owner=user, service="pgbouncer"),
        ),
        services=(
            Service(
                "pgbouncer",
                call("pgbouncer"),
                user=user,
                stop_signal="INT",  # ends once transactions have ended
                stop_seconds=5,
                ready=Probe(pooler.port),
            ),
        ),
    )


def _rules(networks: Sequence[str], user: str) -> Iterator[File]:
    """The networks whose clients may connect; its console is open to pgstead everywhere."""
    if networks:
        lines = [f"{POOLER} {POOLER} {network}" for network in ANYWHERE]
        lines += [f"all all {network}" for network in networks]
        yield _file(RULES, "".join(f"hostssl {line} scram-sha-256\n" for line in lines), user)


def _file(place: str, text: str, user: str, *, secret: bool = False) -> File:
    return File(
        place,
        text,
        mode=0o600 if secret else 0o640,
        owner=user,
        secret=secret,
        on_change=OnChange.RELOAD,
        service="pgbouncer",
    )
