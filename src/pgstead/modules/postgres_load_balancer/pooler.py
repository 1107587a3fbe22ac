"""The connection pooler in front of HAProxy: clients keep their connection when the leader changes.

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
from pgstead.modules.base import Context
from pgstead.modules.parts.certificates import issue, tls_files
from pgstead.modules.parts.hba import ANYWHERE
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.scripts import call, folders, script
from pgstead.modules.postgres_load_balancer.variables import PostgresLoadBalancer
from pgstead.render import render

__all__ = ["pooler_software"]

FOLDER = "/etc/pgbouncer"
CONFIGURATION = f"{FOLDER}/pgstead.ini"
USERS = f"{FOLDER}/users"
RULES = f"{FOLDER}/rules"
TLS = f"{FOLDER}/tls"
RUN = "/run/pgbouncer"
VERSION = f"{RUN}/version.ini"
PACKAGE = "pgstead.modules.postgres_load_balancer"
SPARE_FILES = 1000
"""For connections to servers, and what a program has open anyway."""


def pooler_software(variables: PostgresLoadBalancer, context: Context, address: str) -> Software:
    """PgBouncer, if the load balancer has one."""
    pooler = variables.pooler
    if pooler is None:
        return Software()
    virtual = variables.virtual_address
    text = render(
        PACKAGE,
        "pgbouncer.ini.j2",
        address=address,
        port=variables.haproxy.port,
        listen=address if virtual is None else "*",  # which another machine may have at the moment
        pooler=pooler,
        role=POOLER,
        users=path(USERS),
        rules=path(RULES) if variables.haproxy.allow_from else "",
        tls=path(TLS),
        version=path(VERSION),
    )
    start = script(
        PACKAGE,
        "pgbouncer.j2",
        service="pgbouncer",
        program=binary("pgbouncer"),
        mode=pooler.mode,
        version_file=path(VERSION),
        log_pipe=path(f"{RUN}/log"),
        pause_seconds=PAUSE_SECONDS,
        files=pooler.max_clients + SPARE_FILES,
        configuration=path(CONFIGURATION),
    )
    password = reveal(pooler.password).replace('"', '""')
    return Software(
        packages=(Package("pgbouncer"),) if variables.install_dependencies else (),
        users=(User("haproxy"),),
        directories=(
            *folders(),
            Directory(FOLDER, mode=0o750, owner="haproxy"),
            Directory(TLS, mode=0o750, owner="haproxy"),
            Directory(RUN, mode=0o755, owner="haproxy"),
        ),
        files=(
            _file(CONFIGURATION, text),
            _file(USERS, f'"{POOLER}" "{password}"\n', secret=True),
            start,
            *_rules(variables.haproxy.allow_from),
            *tls_files(
                TLS, _texts(variables, context, address), owner="haproxy", service="pgbouncer"
            ),
        ),
        services=(
            Service(
                "pgbouncer",
                call("pgbouncer"),
                user="haproxy",
                stop_signal="INT",  # ends once transactions have ended
                stop_seconds=5,
                ready=Probe(pooler.port),
            ),
        ),
    )


def _rules(networks: Sequence[str]) -> Iterator[File]:
    """The networks whose clients may connect; its console is open to pgstead everywhere."""
    if networks:
        lines = [f"{POOLER} {POOLER} {network}" for network in ANYWHERE]
        lines += [f"all all {network}" for network in networks]
        yield _file(RULES, "".join(f"hostssl {line} scram-sha-256\n" for line in lines))


def _file(place: str, text: str, *, secret: bool = False) -> File:
    return File(
        place,
        text,
        mode=0o600 if secret else 0o640,
        owner="haproxy",
        secret=secret,
        on_change=OnChange.RELOAD,
        service="pgbouncer",
    )


def _texts(variables: PostgresLoadBalancer, context: Context, address: str) -> dict[str, str]:
    """Its certificate, with every name by which clients reach it."""
    assert variables.pooler is not None  # noqa: S101 - the caller looked
    names = (variables.virtual_address, variables.name, *variables.pooler.certificate_names)
    pair: KeyPair = issue(
        context,
        variables,
        "pooler",
        common_name=variables.name,
        hosts=(address, *(one for one in names if one is not None)),
        server=True,
    )
    return {"ca.crt": pair.ca, "server.crt": pair.certificate, "server.key": pair.key}
