"""Get back into a PostgreSQL that accepts no password that pgstead knows.

Somebody changed the password by hand, forbade the role to log in, or let it expire. Patroni is
locked out as well then: after its next restart there would be no leader.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from functools import partial

from pgstead import agent
from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.postgres.log_settings import SILENT
from pgstead.agent.postgres.pgoptions import PINNED_SINCE, pgoptions
from pgstead.clients import scram
from pgstead.errors import NotReady, PgsteadError
from pgstead.machine import File, Machine, binary, directory_of, of_version, path
from pgstead.membership import PatroniMember, Role
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.reach.base import as_user
from pgstead.render import render

SECONDS = 90
"""For Patroni to find a leader, once it can log in again: more than the usual ttl."""

ABSENT = 20
"""Seconds after which a server that does not run is given up."""

SCRIPT = "/run/postgresql/regain"

SQL = """\
set synchronous_commit to local;
select pg_catalog.pg_is_in_recovery() as standby,
  not exists (select from pg_catalog.pg_database where datname = 'postgres') as homeless,
  exists (select from pg_catalog.pg_authid where rolname = {name} and rolpassword = {verifier}
    and rolcanlogin and rolsuper and coalesce(rolvaliduntil, 'infinity') = 'infinity')
  and exists (select from pg_catalog.pg_database
    where datname = 'postgres' and datallowconn and datconnlimit = -1) as done \\gset
\\if :done
\\echo done
\\quit
\\endif
\\if :standby
\\echo no member leads yet
\\quit
\\endif
alter role {role} login superuser valid until 'infinity' password {verifier};
\\if :homeless
create database postgres template template0;
\\endif
alter database postgres allow_connections true connection limit -1;
\\echo done
"""
"""Patroni and pgstead connect to the database postgres."""

AWAIT_PATRONI = """\
select exists (select from pg_catalog.pg_stat_activity
  where application_name ~ '^Patroni ') as here \\gset
\\if :here
\\echo done
\\else
\\echo Patroni does not log in
\\endif
"""


def regain(platform: Platform, machines: Mapping[str, Machine], role: Role) -> None:
    """Set the superuser's password on whichever of those servers leads; standbys replicate it.

    Raises `NotReady` with what the servers said.
    """
    name, verifier = quote_literal(role.name), str(scram.make(role.password, os.urandom(16)))
    sql = SQL.format(name=name, role=quote_ident(role.name), verifier=quote_literal(verifier))
    failed = together(partial(_ask, platform, role, sql), machines)
    if all(failed.values()):
        said = "; ".join(f"{name}: {words}" for name, words in failed.items())
        raise NotReady(
            f"the password of role {role.name} could not be set: {said}",
            hint=f"log in as another superuser, and let {role.name} log in",
        )


def let_patroni_in(platform: Platform, machine: Machine, role: Role) -> None:
    """Wait until Patroni can log in to its server: until then it reads no new files."""
    if said := _ask(platform, role, AWAIT_PATRONI, machine):
        raise NotReady(
            f"Patroni of {machine.name} cannot log in to its PostgreSQL: {said}",
            hint=f"see `pgstead logs` of {machine.name}; run the command again to continue",
        )


def _ask(platform: Platform, role: Role, sql: str, machine: Machine) -> str:
    """Run `sql` as the owner of the data until the server answers "done"; gives what went wrong."""
    text = render(
        "pgstead.agent",
        "postgres/lost-password.sh.j2",
        word=shlex.quote,
        name=role.name,
        role=quote_ident(role.name),
        sql=sql,
        seconds=SECONDS,
        absent=ABSENT,
        pgoptions=pgoptions(0, statement_timeout="20s", client_min_messages="error", **SILENT),
        pinned_since=PINNED_SINCE,
    )
    script = File(SCRIPT, text, mode=0o600, owner="postgres", secret=True)
    data = next(one.path for one in machine.software.directories if one.data)
    lines = (one.path for one in machine.software.files if one.path.endswith("/pg_hba.conf"))
    hba = next(lines, f"{data}/pg_hba.conf")
    programs = of_version(directory_of("postgresql"), machine.postgresql)
    words = ["/bin/sh", path(SCRIPT), path(data), path(hba), programs]
    if isinstance(machine.membership, PatroniMember):
        from pgstead.modules.patroni_server.machine import HOOK_SETTINGS  # noqa: PLC0415 - rare

        _, *relay = agent.command("failover/report_relay.py", path(HOOK_SETTINGS))
        words += [binary("python3"), "-IS", *relay]
    try:
        reach = platform.reach(machine.name)
        reach.push(script)
        done = reach.run(as_user("postgres", words), timeout=SECONDS + 60.0)
    except PgsteadError as error:
        return error.message
    return "" if done.code == 0 else done.reason()
