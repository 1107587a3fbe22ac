"""A database that has been used for a year, for the tests of backups, restores and upgrades.

    before_backup(admin, tablespace=first)
    ...  # take a backup, set RAISED_LIMITS, restart
    after_backup(admin, tablespace=second)
    before = contents(admin)
    ...  # restore or upgrade
    assert differences(before, contents(admin), unlogged=False, slots=False) == []

`admin` is a superuser's URI or connection string. The server needs `PARAMETERS`.
The database's owner has laid `support.traps`, so a superuser must not query the schema `traps`.
"""

from __future__ import annotations

import os
import shutil
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from pgstead.agent.postgres.pgoptions import pgoptions
from support import traps

DATABASE = "lived_in"
DROPPED = "dropped"
"""Made before the backup with 100 rows in `precious`, and dropped after it."""

ODD = """Größe "x" 'y' a=b\\c; $HOME"""
"""The name of a database, and of a role, a schema, a table and a column."""

SLOT = "unread"
"""A logical slot of `DATABASE` for pgoutput, and its publication.

In a cluster, it survives restarts once `pgstead up` has seen it.
"""

PARAMETERS = {"wal_level": "logical"}
RAISED_LIMITS = {
    "max_connections": 300,
    "max_locks_per_transaction": 128,
    "max_prepared_transactions": 5,
    "max_wal_senders": 14,
    "max_worker_processes": 12,
}
"""Recovery pauses where the WAL raises one of these above the server's own value."""

_ROLES = """
CREATE ROLE shopkeeper LOGIN PASSWORD 'of the shopkeeper';
CREATE ROLE tenant;
CREATE ROLE {odd} IN ROLE tenant;
ALTER ROLE shopkeeper SET work_mem = '8MB';
"""

_SCHEMA = """
CREATE EXTENSION pg_stat_statements;
CREATE EXTENSION citext;
CREATE VIEW slowest AS SELECT query, calls FROM pg_stat_statements;
GRANT CREATE ON SCHEMA public TO shopkeeper;
SET ROLE shopkeeper;

CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE FUNCTION least_price() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 0';
CREATE FUNCTION is_price(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN $1 >= least_price(); END';
CREATE TABLE orders (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int, customer citext, mood mood,
  price int CHECK (is_price(price)), details jsonb, note text);
ALTER TABLE orders DROP COLUMN gone;
CREATE INDEX ON orders (lower(note)) WHERE price < 0;
CREATE TABLE items (
  id serial PRIMARY KEY, order_id bigint REFERENCES orders ON DELETE CASCADE, net int,
  gross int GENERATED ALWAYS AS (net * 2) STORED);
CREATE TABLE events (id int, day date, what text, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE events_2024 PARTITION OF events FOR VALUES FROM ('2024-01-01') TO ('2025-01-01');
CREATE TABLE events_2025 PARTITION OF events FOR VALUES FROM ('2025-01-01') TO ('2026-01-01');
CREATE TABLE keyless (n int, what text);
CREATE TABLE copied (id int PRIMARY KEY, what text);
CREATE TABLE emptied (id int PRIMARY KEY);
CREATE UNLOGGED TABLE staging (id int PRIMARY KEY, what text);
CREATE TABLE documents (name text PRIMARY KEY, body oid);
CREATE TABLE secrets (id int PRIMARY KEY, owner name, secret text);
INSERT INTO secrets SELECT n, (ARRAY['shopkeeper', 'tenant'])[n % 2 + 1], md5(n::text)
FROM generate_series(1, 20) n;
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON secrets USING (owner = current_user);
GRANT SELECT ON secrets TO tenant;
COMMENT ON TABLE orders IS 'what was sold';

INSERT INTO emptied SELECT generate_series(1, 100);
INSERT INTO documents VALUES ('first', lo_from_bytea(0, repeat('first', 2000)::bytea)),
  ('deleted', lo_from_bytea(0, 'deleted'));
RESET ROLE;
CREATE PUBLICATION unread FOR TABLE orders;
"""

# Each stage adds these, with numbers from {first}. The long note is stored out of line.
_ROWS = """
INSERT INTO orders (customer, mood, price, details, note)
SELECT 'Customer ' || n % 7, 'glad', n, jsonb_build_object('n', n), 'note ' || n
FROM generate_series({first}, {first} + 499) n;
INSERT INTO orders (price, note)
SELECT 1, string_agg(md5(n::text), '') FROM generate_series({first}, {first} + 499) n;
INSERT INTO items (order_id, net) SELECT id, price FROM orders WHERE id % 5 = 0;
INSERT INTO events SELECT n, '2024-06-01'::date + n % 400, 'event ' || n
FROM generate_series({first}, {first} + 499) n;
INSERT INTO keyless SELECT n % 10, nullif('twin ' || n % 5, 'twin 0')
FROM generate_series(1, 50) n;
INSERT INTO staging SELECT n, 'staged' FROM generate_series({first}, {first} + 99) n;
"""

_CHANGES = """
UPDATE orders SET mood = 'sad' WHERE id % 3 = 0;
DELETE FROM orders WHERE id % 50 = 0;
UPDATE items SET net = net + 1 WHERE id % 2 = 0;
UPDATE events SET day = day + 200 WHERE id < 20;
DELETE FROM keyless WHERE n = 3;
UPDATE secrets SET secret = 'changed' WHERE id < 5;
TRUNCATE emptied;
SELECT lo_put(body, 3000, 'changed') FROM documents WHERE name = 'first';
SELECT lo_unlink(body) FROM documents WHERE name = 'deleted';
DELETE FROM documents WHERE name = 'deleted';
INSERT INTO documents VALUES ('second', lo_from_bytea(0, 'second'));
CREATE TABLE events_2026 PARTITION OF events FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
INSERT INTO events VALUES (0, '2026-02-03', 'in a new partition');
REFRESH MATERIALIZED VIEW takings;
"""

_IN_TABLESPACE = """
CREATE TABLE {name} (id int PRIMARY KEY USING INDEX TABLESPACE {name}, what text) TABLESPACE {name};
INSERT INTO {name} SELECT n, md5(n::text) FROM generate_series(1, 2000) n;
"""

_ODD = """
CREATE SCHEMA {odd} AUTHORIZATION {odd};
CREATE TABLE {odd}.{odd} (id serial PRIMARY KEY, {odd} text, "select" int);
ALTER TABLE {odd}.{odd} OWNER TO {odd};
"""

_ODD_ROWS = "INSERT INTO {odd}.{odd} ({odd}) VALUES ('🐘'), (E'two\\nlines'), (NULL)"

# nextval logs 32 values ahead, setval the exact one: so recovery ends with the same values.
_EXACT_SEQUENCES = """
SELECT setval(oid, pg_sequence_last_value(oid)) FROM pg_class WHERE relkind = 'S'"""


def before_backup(
    admin: str,
    *,
    tablespace: Path | str | None = None,
    slot: bool = True,
    odd_names: bool = True,
    more_traps: str = "",
) -> None:
    """Make the databases. pgaudit is among their extensions if the server has preloaded it.

    `tablespace` is an empty folder of the server's user, for the tablespace and the table `early`.
    Members that share a file system cannot have one.
    """
    with _connect(admin, "postgres") as server:
        _execute(server, _ROLES)
        for name in (DATABASE, DROPPED, ODD) if odd_names else (DATABASE, DROPPED):
            _execute(server, "CREATE DATABASE {name} OWNER shopkeeper", name=sql.Identifier(name))
    with _connect(admin, DROPPED) as session:
        _execute(session, "CREATE TABLE precious AS SELECT generate_series(1, 100) AS n")
    with _connect(admin, DATABASE) as session:
        if "pgaudit" in _value(session, "SHOW shared_preload_libraries"):
            _execute(session, "CREATE EXTENSION pgaudit")
        _execute(session, _SCHEMA)
        _execute(session, "CREATE MATERIALIZED VIEW takings AS SELECT sum(price) FROM orders")
        traps.lay(session, "shopkeeper", more_traps)
        if slot and not _value(session, f"SELECT count(*) {_THE_SLOT}"):
            _execute(session, f"SELECT pg_create_logical_replication_slot('{SLOT}', 'pgoutput')")
        _add_tablespace(session, "early", tablespace)
        _add_rows(session, first=1)
    if odd_names:
        with _connect(admin, ODD) as session:
            _execute(session, f"{_ODD}{_ODD_ROWS};{_EXACT_SEQUENCES}")


def after_backup(admin: str, *, tablespace: Path | str | None = None) -> datetime:
    """Change rows, schema and files; last of all, drop `DROPPED`. Returns a moment before that.

    `tablespace` is another empty folder, for the tablespace and the table `late`.
    """
    with _connect(admin, DATABASE) as session:
        _add_tablespace(session, "late", tablespace)
        if _value(session, "SELECT to_regclass('early')"):
            _execute(session, "UPDATE early SET what = 'changed'; DELETE FROM early WHERE id < 131")
        _execute(session, _CHANGES)
        _execute(session, "VACUUM FULL items")
        _add_rows(session, first=100_001)
        odd = ODD in _databases(session)
    if odd:
        with _connect(admin, ODD) as session:
            _execute(session, f"{_ODD_ROWS};{_EXACT_SEQUENCES}")
    with _connect(admin, "postgres") as server:
        moment: datetime = _value(server, "SELECT clock_timestamp()")
        _execute(server, f"DROP DATABASE {DROPPED} WITH (FORCE)")
    return moment


def tablespace_folder(folder: Path, *, like: Path) -> Path:
    """Make an empty folder that belongs to the owner of `like`, such as the data folder."""
    folder.mkdir(mode=0o700)
    os.chown(folder, like.stat().st_uid, like.stat().st_gid)
    return folder


def move_wal(data: Path, folder: Path) -> None:
    """Move pg_wal of a stopped server to a new folder and link it, as `initdb --waldir` does."""
    owner = data.stat()
    shutil.move(data / "pg_wal", folder)
    (data / "pg_wal").symlink_to(folder)
    for path in (data / "pg_wal", folder, *folder.rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _add_tablespace(session: psycopg.Connection, name: str, folder: Path | str | None) -> None:
    if folder is not None:
        _execute(session, f"CREATE TABLESPACE {name} LOCATION {{at}}", at=sql.Literal(str(folder)))
        _execute(session, _IN_TABLESPACE, name=sql.Identifier(name))


def _add_rows(session: psycopg.Connection, *, first: int) -> None:
    _execute(session, _ROWS, first=sql.Literal(first))
    # Since PostgreSQL 16, COPY extends a table by pages that a standby never gets.
    with session.cursor().copy("COPY copied FROM STDIN") as copy:
        copy.write("".join(f"{n}\t{n:0100}\n" for n in range(first, first + 10_000)))
    _execute(session, _EXACT_SEQUENCES)


# -- reading it all


@dataclass(frozen=True)
class Contents:
    """What a server holds, each thing by a name such as `lived_in: rows of public.orders`."""

    durable: dict[str, str]
    unlogged: dict[str, str]
    """The rows of unlogged tables. A server in recovery has none."""

    slots: dict[str, str]
    """Logical slots, `SLOT` with the number of its unread changes."""


_THE_SLOT = f"FROM pg_replication_slots WHERE slot_name = '{SLOT}'"

_SHARED = """
SELECT 'role ' || rolname, (rolsuper, rolcanlogin, rolreplication, rolbypassrls,
  CASE rolname WHEN 'shopkeeper' THEN md5(rolpassword) END,
  ARRAY(SELECT roleid::regrole::text FROM pg_auth_members WHERE member = a.oid ORDER BY 1),
  ARRAY(SELECT setconfig::text FROM pg_db_role_setting WHERE setrole = a.oid ORDER BY 1))::text
FROM pg_authid a WHERE rolname !~ '^pg_'
UNION ALL SELECT 'tablespace ' || spcname, spcowner::regrole::text FROM pg_tablespace
UNION ALL SELECT 'database ' || datname, (datdba::regrole, encoding, datcollate, datconnlimit,
  (SELECT spcname FROM pg_tablespace WHERE oid = dattablespace),
  (SELECT setconfig FROM pg_db_role_setting WHERE setdatabase = d.oid AND setrole = 0))::text
FROM pg_database d WHERE NOT datistemplate"""

_OWN = """
WITH of_extensions AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'),
schemas AS (SELECT * FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'),
relations AS (
  SELECT oid::regclass AS name, * FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas)
  AND ('pg_class'::regclass, oid) NOT IN (TABLE of_extensions))"""

# Only what reads the same in all major versions: not the text of views, not NOT NULL constraints
# (18), not the privilege MAINTAIN (17), not the versions of extensions.
_OBJECTS = f"""{_OWN}
SELECT 'relation ' || name, (relkind, relpersistence, relowner::regrole, relreplident,
  relrowsecurity, relforcerowsecurity, pg_get_expr(relpartbound, oid), pg_get_indexdef(oid),
  (SELECT spcname FROM pg_tablespace WHERE oid = reltablespace), obj_description(oid, 'pg_class'),
  ARRAY(SELECT (grantee::regrole, privilege_type)::text FROM aclexplode(relacl)
    WHERE grantee <> relowner AND privilege_type <> 'MAINTAIN' ORDER BY 1))::text FROM relations
UNION ALL SELECT 'columns of ' || name, string_agg(concat_ws(' ', attname,
  format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated,
  pg_get_expr(adbin, adrelid)), ', ' ORDER BY attnum)
FROM relations JOIN pg_attribute ON attrelid = oid AND attnum > 0 AND NOT attisdropped
LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) GROUP BY name
UNION ALL SELECT format('constraint %s of %s', conname, name), pg_get_constraintdef(c.oid)
FROM pg_constraint c JOIN relations r ON r.oid = conrelid WHERE contype <> 'n'
UNION ALL SELECT format('trigger %s of %s', tgname, tgrelid::regclass), tgenabled::text
FROM pg_trigger WHERE NOT tgisinternal
UNION ALL SELECT format('policy %s of %s', polname, polrelid::regclass),
  (polcmd, pg_get_expr(polqual, polrelid))::text FROM pg_policy
UNION ALL SELECT 'function ' || oid::regprocedure, (prosrc, proconfig)::text FROM pg_proc
WHERE pronamespace IN (SELECT oid FROM schemas)
  AND ('pg_proc'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT 'enum ' || enumtypid::regtype, string_agg(enumlabel, ', ' ORDER BY enumsortorder)
FROM pg_enum GROUP BY enumtypid
UNION ALL SELECT 'schema ' || nspname, nspowner::regrole::text FROM schemas
UNION ALL SELECT 'extension ' || extname, extnamespace::regnamespace::text FROM pg_extension
UNION ALL SELECT 'event trigger ' || evtname, evtenabled::text FROM pg_event_trigger
UNION ALL SELECT 'publication ' || pubname, puballtables::text FROM pg_publication
UNION ALL SELECT 'large object ' || oid, (lomowner::regrole, md5(lo_get(oid)))::text
FROM pg_largeobject_metadata"""

_WITH_ROWS = f"""{_OWN}
SELECT name::text, relkind::text, relpersistence = 'u' FROM relations
WHERE relkind IN ('r', 'm', 'S') AND relispopulated
  AND NOT (relpersistence = 'u' AND pg_is_in_recovery())"""

_DIGEST = """
SELECT count(*) || ' rows, ' || coalesce(md5(string_agg(line, ',' ORDER BY line COLLATE "C")), '')
FROM (SELECT (whole.*)::text FROM ONLY {} AS whole) AS lines (line)"""

_SLOTS = f"""
SELECT slot_name::text, concat_ws(', ', plugin, CASE
  WHEN slot_name = '{SLOT}' AND NOT active AND wal_status <> 'lost' AND NOT pg_is_in_recovery()
  THEN (SELECT count(*) || ' unread changes' FROM pg_logical_slot_peek_binary_changes(slot_name,
      NULL, NULL, 'proto_version', '1', 'publication_names', '{SLOT}')
    WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D')) END)
FROM pg_replication_slots WHERE database = current_database()"""


def contents(admin: str) -> Contents:
    """Read all databases but the templates. This writes nothing, so a standby can be read, too."""
    found = Contents({}, {}, {})
    with _connect(admin, "postgres") as server:
        found.durable.update(server.execute(_SHARED).fetchall())
        databases = _databases(server)
    for database in databases:
        with _connect(admin, database) as session:
            for name, value in session.execute(_OBJECTS.encode()):
                found.durable[f"{database}: {name}"] = value
            for name, kind, unlogged in session.execute(_WITH_ROWS.encode()).fetchall():
                part = found.unlogged if unlogged else found.durable
                part[f"{database}: rows of {name}"] = _rows_of(session, name, kind)
            for name, value in session.execute(_SLOTS.encode()):
                found.slots[f"{database}: slot {name}"] = value
    return found


def _rows_of(session: psycopg.Connection, relation: str, kind: str) -> str:
    if kind == "r" and relation.startswith(f"{traps.SCHEMA}."):  # COPY plans no query
        with session.cursor().copy(f"COPY {relation} TO STDOUT".encode()) as copy:
            return str(sorted(copy.rows(), key=str))
    query = "SELECT (last_value, is_called)::text FROM {}" if kind == "S" else _DIGEST
    return str(_value(session, query.format(relation)))


def differences(
    before: Contents, after: Contents, *, unlogged: bool = True, slots: bool = True
) -> list[str]:
    """One line for each thing that differs; rows of unlogged tables and slots can be left out."""
    old, new = (
        one.durable | (one.unlogged if unlogged else {}) | (one.slots if slots else {})
        for one in (before, after)
    )
    return [
        f"{name}: was {old.get(name, 'absent')}, is {new.get(name, 'absent')}"
        for name in sorted(old | new)
        if old.get(name) != new.get(name)
    ]


def _connect(admin: str, database: str) -> psycopg.Connection:
    options = pgoptions(search_path="public")
    return psycopg.connect(admin, dbname=database, options=options, autocommit=True)


def _databases(session: psycopg.Connection) -> list[str]:
    asked = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate"
    return [name for (name,) in session.execute(asked)]


def _execute(session: psycopg.Connection, statements: str, **values: sql.Composable) -> None:
    session.execute(sql.SQL(statements).format(odd=sql.Identifier(ODD), **values))


def _value(session: psycopg.Connection, query: str) -> Any:
    return session.execute(query.encode()).fetchall()[0][0]
