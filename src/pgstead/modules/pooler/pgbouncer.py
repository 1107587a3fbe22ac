"""The connection pooler, in front of HAProxy or of a standalone server.

PgBouncer takes each client's key from its own login, and logs in to PostgreSQL with it.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from pgstead import agent
from pgstead.agent.common.sql import quote_ident
from pgstead.agent.pooler.console import PASSWORD_CHECK
from pgstead.agent.pooler.supervisor import LOGIN_SECONDS
from pgstead.agent.postgres.pgoptions import PINNED_SINCE, pgoptions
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
from pgstead.modules.connections.budget import PASSWORD_CHECKS, Budget
from pgstead.modules.parts.certificates import server_files
from pgstead.modules.parts.hba import ANYWHERE
from pgstead.modules.parts.postgresql import from_postgresql
from pgstead.modules.parts.scripts import FOLDER as SCRIPTS
from pgstead.modules.parts.scripts import call, folders, python, script
from pgstead.modules.parts.software import combine, reloaded_file, secret_file
from pgstead.passwords import unambiguous
from pgstead.render import render
from pgstead.spec.cluster import POOL_SIZE, Pooler

SERVICE = "pgbouncer"
FOLDER = "/etc/pgbouncer"
CONFIGURATION = f"{FOLDER}/pgstead.ini"
USERS = f"{FOLDER}/users"
RULES = f"{FOLDER}/rules"
TLS = f"{FOLDER}/tls"
RUN = "/run/pgbouncer"
VERSION = f"{RUN}/version.ini"
RELEASE = f"{RUN}/release"
"""The version of the package that was started."""

KEPT = "/var/lib/pgbouncer"
SPARE_FILES = 1000
"""What a program has open anyway."""

START, START_LOGINS = f"{SCRIPTS}/pgbouncer", f"{SCRIPTS}/pgbouncer-logins"
START_FILES = (CONFIGURATION, START, START_LOGINS)
"""Those with values that only a new process takes up."""

SUPERVISOR, KEEPER = f"{SCRIPTS}/pgbouncer-supervisor.py", f"{SCRIPTS}/pgbouncer-keeper.py"
REFUSALS = f"{SCRIPTS}/pgbouncer-refusals.py"

FIXED = "1.26.1 or newer, or Debian's 1.18.0-1+deb12u2 or 1.24.1-1+deb13u3"
"""What `agent/pooler/release.sh` accepts."""

FROM_POSTGRESQL = "pgbouncer-from-postgresql"
"""The setup command that installs it from PostgreSQL's repository."""

LOGINS: Final = """select coalesce(string_agg(
  '"' || replace(usename, '"', '""') || '" "' || passwd || '"', chr(10) order by usename), '')
  from pg_catalog.pg_roles, pgbouncer.secret_of(rolname)
  where rolname <> 'pgbouncer' and rolname !~ '[[:cntrl:]]'
    and passwd ~ '^SCRAM-SHA-256[[:alnum:]$:+/=]+$'"""
"""The text of an `auth_file` with all roles that may log in."""

DIGEST_OF_LOGINS: Final = (
    "select encode(sha256(convert_to((" + LOGINS + ") || chr(10), 'UTF8')), 'hex')"
)
LOGINS_FILE = "logins."
"""The name of that file on the machine, before its digest."""

_UNMATCHED = f"SCRAM-SHA-256$4096:{'A' * 22}==${'A' * 43}=:{'A' * 43}="
"""Its keys are all zeros, and a key is a SHA-256 digest."""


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
    context: Context,
    has_psql: bool = False,
    console_from: Sequence[str] = ANYWHERE,
    waiting_port: int | None = None,
) -> Software:
    """PgBouncer in front of `server`, with the certificate `pair`; it runs as `user`.

    `has_psql` tells that the machine has PostgreSQL's programs anyway. At `waiting_port` of the
    server's address, new connections wait while there is no leader.
    """
    local = context.facts.shares_kernel
    address, port = server
    budget = None if context.unreachable else context.budget  # a change would replace the machine
    text = render(
        "pgstead.modules.pooler",
        "pgbouncer.ini.j2",
        address=address,
        port=waiting_port or port,
        login_seconds=LOGIN_SECONDS if waiting_port else 0,
        listen=listen,
        pooler=pooler,
        role=POOLER,
        users=path(USERS),
        rules=path(RULES) if allow_from else "",
        tls=path(TLS),
        version=path(VERSION),
        quiet=not context.unreachable,  # not worth replacing a machine for
        unmatched=not context.unreachable and _UNMATCHED,
        tuned=context.tuned,
        password_checks=budget and PASSWORD_CHECKS,
        crowded=budget and budget.is_crowded,
    )
    supervisor = _supervisor(context)
    start = script(
        "pooler/pgbouncer.sh.j2",
        service=SERVICE,
        supervisor=supervisor,
        keeper=shlex.join((python(context.facts), "-IS", path(KEEPER))),
        program=binary("pgbouncer"),
        functions=agent.source("pooler/release.sh"),
        fixed=FIXED,
        mode=pooler.mode,
        folder=path(FOLDER),
        run=path(RUN),
        logins=path(START_LOGINS),
        password_check=PASSWORD_CHECK if supervisor else "postgres",
        pause_seconds=PAUSE_SECONDS,
        files=2 * pooler.max_clients + SPARE_FILES,
    )
    logins = script(
        "pooler/pgbouncer-logins.sh.j2",
        service=SERVICE,
        supervised=bool(supervisor),
        refusals=shlex.join((python(context.facts), "-IS", path(REFUSALS))),
        psql=binary("psql") if local else "psql",
        address=address,
        port=port,
        role=POOLER,
        ca=path(f"{TLS}/ca.crt"),
        users=path(USERS),
        run=path(RUN),
        kept=path(KEPT),
        query=LOGINS,
        digest_query=DIGEST_OF_LOGINS,
        pgoptions=pgoptions(statement_timeout="5s"),
        pinned_since=PINNED_SINCE,
    )
    scripts = [start, logins]
    if supervisor:
        scripts.append(File(SUPERVISOR, agent.source("pooler/supervisor.py"), mode=0o644))
        scripts.append(File(KEEPER, agent.source("pooler/keeper.py"), mode=0o644))
        scripts.append(File(REFUSALS, agent.source("pooler/refusals.py"), mode=0o644))
        scripts = [replace(one, on_change=OnChange.RELOAD) for one in scripts]
        scripts.append(_password_check(address, waiting_port or port, user))
    password = quote_ident(unambiguous(password))
    packages = [Package("pgbouncer"), *([] if has_psql else [Package("postgresql-client")])]
    software = Software(
        packages=tuple(packages),
        users=(User(user),),
        directories=(
            *folders(),
            Directory(FOLDER, mode=0o750, owner=user),
            Directory(TLS, mode=0o750, owner=user),
            Directory(RUN, mode=0o755, owner=user),
            Directory(KEPT, mode=0o700, owner=user),
        ),
        files=(
            reloaded_file(CONFIGURATION, text, user, SERVICE),
            secret_file(USERS, f'"{POOLER}" {password}\n', user, SERVICE),
            *_modes(pooler, budget, user),
            *scripts,
            *_rules(allow_from, console_from, user, supervised=bool(supervisor)),
            *server_files(TLS, pair, owner=user, service="pgbouncer"),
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
    if install and not local and pooler.package_source == "postgresql":
        # It replaces the distribution's package, whose own service is switched off by then.
        newer = from_postgresql(context, (Package("pgbouncer"),), name=FROM_POSTGRESQL)
        return combine(software, newer)
    return software


def pooler_cautions(pooler: Pooler | None) -> Iterator[str]:
    """Warnings about a pooler's settings, in whole sentences."""
    if pooler is not None and pooler.pool_size is not None and pooler.mode != "transaction":
        where = "session mode" if pooler.mode == "session" else "session mode (PgBouncer 1.18)"
        yield (
            f"pooler.pool_size is {pooler.pool_size}: in {where}, further clients of a role and"
            " database wait until one leaves. Remove pool_size to serve them."
        )


def _supervisor(context: Context) -> str:
    """The command that runs it; none where a changed file would replace the machine."""
    if context.unreachable:
        return ""
    return shlex.join((python(context.facts), "-IS", *map(path, (SUPERVISOR, RUN, *START_FILES))))


def _modes(pooler: Pooler, budget: Budget | None, user: str) -> Iterator[File]:
    """The settings of each mode; the start script chooses one."""
    for mode in ("session", "transaction"):
        values = {"mode": mode, "pooler": pooler, "usual": POOL_SIZE, "budget": budget}
        text = render("pgstead.modules.pooler", "mode.ini.j2", **values)
        yield reloaded_file(f"{FOLDER}/{mode}.ini", text, user, SERVICE)


def _password_check(address: str, port: int, user: str) -> File:
    """The pool in which PgBouncer looks up passwords; 1.18 has a list of them instead."""
    values = {"name": PASSWORD_CHECK, "address": address, "port": port}
    text = render("pgstead.modules.pooler", "password-check.ini.j2", **values)
    return reloaded_file(f"{FOLDER}/password-check.ini", text, user, SERVICE)


def _rules(
    networks: Sequence[str], console: Sequence[str], user: str, *, supervised: bool
) -> Iterator[File]:
    """The networks whose clients may connect, and those from which pgstead may use its console."""
    if networks:
        lines = [f"{POOLER} {POOLER} {network}" for network in console]
        lines += [f"all all {network}" for network in networks]
        text = "".join(f"hostssl {line} scram-sha-256\n" for line in lines)
        if supervised:  # for the keeper; a refusal would close the password check's connection
            text += f"local {PASSWORD_CHECK},postgres all scram-sha-256\n"
        yield reloaded_file(RULES, text, user, SERVICE)
