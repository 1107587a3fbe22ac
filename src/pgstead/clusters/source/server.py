"""What pgstead reads on the source, and the little that it changes there."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from pydantic import TypeAdapter

from pgstead import debug_log
from pgstead.agent.postgres.pgoptions import PINNED, pgoptions, pin_newer
from pgstead.clients.postgres import (
    STATEMENT_SECONDS,
    AccessLine,
    Login,
    PostgresClient,
    RoleSeen,
)
from pgstead.clusters.postgres.content import HOME, REWIND_FUNCTIONS
from pgstead.clusters.source import poolers
from pgstead.errors import ClientError
from pgstead.membership import OWN_SLOTS, Role
from pgstead.pem_files import pem_file
from pgstead.redaction import redact
from pgstead.spec.models import Locale
from pgstead.spec.source_url import UNQUOTED, SourceUrl, may_show_password

CONNECT_SECONDS, PING_SECONDS = 10, 2
REWIND = "rewind"

STANDBYS = """
select count(*) from pg_stat_replication join pg_stat_activity using (pid)
 where datid is null and pg_stat_replication.state = 'streaming'"""

# Patroni passes some settings on the command line; its file alone may be left from former times.
_PATRONI = """
select pg_read_file('patroni.dynamic.json', 0, 1000000, true) from pg_settings
 where name = 'cluster_name' and source = 'command line'"""

# pgstead's session overrides some settings, such as TimeZone; those are read from the files.
_SETTINGS = """
with files as (
  select distinct on (1) lower(name) as key, setting as written from pg_file_settings
   order by 1, seqno desc)
select lower(name), coalesce(written, current_setting(name)), vartype, unit,
       (written is not null or source in ('configuration file', 'command line'))
         and lower(coalesce(written, setting)) is distinct from lower(boot_val)
  from pg_settings left join files on key = lower(name) and source = 'client'"""

_LOCALES = """
select datname, datallowconn and datconnlimit <> -2, datcollate::text, datctype::text,
       coalesce(to_jsonb(pg_database) ->> 'datlocprovider', 'c')
  from pg_database order by 1"""

_LIBC = "select max(pg_collation_actual_version(oid)) from pg_collation where collprovider = 'c'"

_WITHOUT_TLS = """
select distinct usename::text from pg_stat_activity join pg_stat_ssl using (pid)
 where not ssl and client_addr is not null and backend_type = 'client backend'
   and application_name <> 'pgstead' order by 1"""

_TABLESPACES = "select spcname::text from pg_tablespace where spcname !~ '^pg_' order by 1"
_UNLOGGED = "select oid::regclass::text from pg_class where relpersistence = 'u' and relkind = 'r'"
_NO_PASSWORD = "select format('alter role %%I password null', %s::text)"  # noqa: S105
_SLOTS = "select slot_name::text, slot_type = 'logical', active from pg_replication_slots"


@dataclass(frozen=True, slots=True)
class Setting:
    """As SHOW prints it; `chosen` if the server's configuration departs from the default."""

    value: str
    kind: Any = "string"
    unit: str | None = None
    chosen: bool = False


@dataclass(frozen=True, slots=True)
class Source:
    """The source's primary.

    `locales` are the system's that databases need, each with one such database; `libc` is the
    version that sorts by them. `patroni` is the dynamic configuration, if a Patroni runs the
    server. `slots` says whether each physical one is in use. `unlisted` is how many more standbys
    it has than the URL names.
    """

    major: int
    settings: Mapping[str, Setting]
    roles: Mapping[str, RoleSeen]
    access: Sequence[AccessLine] = ()
    locales: Mapping[str, str] = field(default_factory=dict)
    libc: str | None = None
    uses_icu: bool = False
    patroni: Mapping[str, Any] | None = None
    slots: Mapping[str, bool] = field(default_factory=dict)
    logical_slots: Sequence[str] = ()
    senders: int = 0
    tablespaces: Sequence[str] = ()
    extensions: frozenset[str] = frozenset()
    unlogged: Sequence[str] = ()
    without_tls: Sequence[str] = ()
    unlisted: int = 0
    processor: str | None = None


def processor_of(server: PostgresClient) -> str | None:
    """The one that its PostgreSQL was built for, such as x86_64; None if it does not say."""
    found = re.search(r" on (\w+)-", server.rows("select version()")[0][0])
    return found[1] if found else None


def answers(host: str, port: int | str, seconds: int = PING_SECONDS) -> bool:
    """Whether a PostgreSQL is there, if only starting or stopping; this needs no login."""
    from psycopg import conninfo, pq  # noqa: PLC0415 - heavy

    place = conninfo.make_conninfo(host=host, port=port, connect_timeout=seconds)
    return pq.PGconn.ping(place.encode()) != pq.Ping.NO_RESPONSE


@contextmanager
def session(url: SourceUrl, host: str = "", *, database: str = "") -> Iterator[PostgresClient]:
    """With that host, or else with the one that takes writes. Raises `ClientError`."""
    import psycopg  # noqa: PLC0415 - heavy

    from pgstead.clients.postgres.bounded import BoundedConnection  # noqa: PLC0415

    hosts = host or ",".join(url.hosts)
    login = Login(hosts, url.port, url.user, "", "", database or url.database)
    pooled = ClientError(f"the source {poolers.REASON}", hint=poolers.HINT)
    with pem_file(url.ca) as ca:
        with debug_log.call("log in to the source"):
            try:
                connection = BoundedConnection.connect(
                    host=login.host,
                    port=url.port,
                    user=url.user,
                    password=url.password,
                    dbname=login.database,
                    sslmode=url.sslmode,
                    sslrootcert=ca if url.ca else "/nonexistent",
                    target_session_attrs="any" if host else "read-write",
                    client_encoding=PINNED["client_encoding"],  # PGCLIENTENCODING overrides options
                    connect_timeout=CONNECT_SECONDS,
                    application_name="pgstead",
                    options=pgoptions(statement_timeout=f"{STATEMENT_SECONDS}s"),
                    autocommit=True,
                )
            except psycopg.Error as error:
                said = redact(" ".join(str(error).split()))
                if poolers.has_refused(said):
                    raise pooled from None
                if may_show_password({"user": url.user, "dbname": url.database}):
                    raise ClientError(f"the source: {UNQUOTED}") from None
                raise ClientError(
                    f"cannot log in to the source {url}: {said}", hint=_hint(said)
                ) from None
        with closing(connection):
            server = PostgresClient(connection, login)
            if not server.last_value(pin_newer(server.version // 10_000) + poolers.IS_DIRECT):
                raise pooled
            yield server


def _hint(said: str) -> str:
    if "does not support SSL" in said:
        return "turn on TLS there, or add ?sslmode=prefer to the URL to copy without encryption"
    if "certificate" in said:
        return (
            "check `follow.ca`; ?sslmode=verify-ca in the URL accepts any name in the certificate"
        )
    return "check `follow.url`: it needs a superuser, and the host that takes writes"


def version_and_locale(url: SourceUrl) -> tuple[str, str | None]:
    """Its major version, and its locale if a stack can have that. Raises `ClientError`."""
    with session(url) as server:
        home, locale = server.databases().get("postgres"), None
        if home is None:
            hint = "run CREATE DATABASE postgres there"
            raise ClientError(f"the source {url} lacks the database that Patroni needs", hint=hint)
        with suppress(ValueError):
            locale = TypeAdapter(Locale).validate_python(home.locale)
        return str(server.version // 10_000), locale


def read(url: SourceUrl) -> Source:
    """Changes nothing. Raises `ClientError`, also for a login that is no superuser."""
    with session(url) as server:
        if server.rows("show is_superuser") != [("on",)]:
            raise ClientError(
                f"{url.user} is no superuser of the source {url}",
                hint="put one into `follow.url`; `pgstead import` works without one",
            )
        databases, slots = server.rows(_LOCALES), server.rows(_SLOTS)
        extensions: set[str] = set()
        unlogged: list[str] = []
        for name in (one[0] for one in databases if one[1]):
            with session(url, database=name) as inside:
                extensions.update(inside.extensions())
                unlogged += [f"{name}.{table}" for (table,) in inside.rows(_UNLOGGED)]
        return Source(
            major=server.version // 10_000,
            settings={name: Setting(*rest) for name, *rest in server.rows(_SETTINGS)},
            roles=server.roles(),
            access=server.access_lines(),
            locales={locale: one[0] for one in databases for locale in one[2:4]},
            libc=server.rows(_LIBC)[0][0],
            uses_icu=any(one[4] == "i" for one in databases),
            patroni=patroni_settings(server),
            slots={name: active for name, logical, active in slots if not logical},
            logical_slots=[name for name, logical, _ in slots if logical],
            senders=server.rows("select count(*) from pg_stat_replication")[0][0],
            tablespaces=[name for (name,) in server.rows(_TABLESPACES)],
            extensions=frozenset(extensions),
            unlogged=unlogged,
            without_tls=[name for (name,) in server.rows(_WITHOUT_TLS)],
            unlisted=max(server.rows(STANDBYS)[0][0] + 1 - len(url.hosts), 0),
            processor=processor_of(server),
        )


def patroni_settings(server: PostgresClient) -> Mapping[str, Any] | None:
    """The dynamic configuration that the server's Patroni saved last; None without a Patroni."""
    texts = [text for (text,) in server.rows(_PATRONI) if text]
    return dict(json.loads(texts[0])) if texts else None


def lacking(url: SourceUrl, logins: Iterable[Role]) -> dict[str, bool]:
    """Those that have no password there, each with whether the role is missing too."""
    with session(url) as server:
        there = server.roles()
    found = {role.name: there.get(role.name) for role in logins}
    return {k: not one for k, one in found.items() if not (one and (one.verifier or one.md5))}


def prepare(url: SourceUrl, logins: Iterable[Role], slot: str) -> None:
    """Create the slot if it is missing, and these logins, which were `lacking`."""
    with session(url, database=HOME) as server:
        there = server.roles()
        for role in logins:
            with server.transaction():
                if role.name not in there:
                    server.create_role(role.name)
                    server.alter_role(
                        role.name, superuser=role.superuser, replication=role.replication
                    )
                server.set_password(role.name, role.password)
                for function in REWIND_FUNCTIONS if role.name == REWIND else ():
                    server.grant_execute(function, REWIND)
        if slot not in (one.name for one in server.slots()):
            server.rows("select pg_create_physical_replication_slot(%s, true)", slot)


def undo(url: SourceUrl, slot: str, lacked: Mapping[str, tuple[bool, str]]) -> None:
    """Drop the slot, and the logins of `prepare`: whether each was missing, and its password.

    They stay if another stack follows too, or somebody has given them another password. Raises
    `ClientError`, also while the slot is in use.
    """
    with session(url, database=HOME) as server:
        slots = [name for name, logical, _ in server.rows(_SLOTS) if not logical]
        if slot not in slots:
            return
        server.rows("select pg_drop_replication_slot(%s)", slot)
        if any(one.startswith(OWN_SLOTS) and one != slot for one in slots):
            return
        there = server.roles()
        for name, (was_missing, password) in lacked.items():
            if (seen := there.get(name)) and seen.verifier and seen.verifier.matches(password):
                server.rows(server.rows(_NO_PASSWORD, name)[0][0])
                if was_missing:
                    for function in REWIND_FUNCTIONS if name == REWIND else ():
                        server.rows(f"revoke execute on function {function} from rewind")
                    with suppress(ClientError):  # it has got rights since
                        server.drop_role(name)
