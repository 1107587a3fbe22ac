"""A major upgrade with a way back: what is done for it on the servers' own machines.

One standby's old data stays as it is. A server of the old version, the follower, runs on it and
subscribes to all tables of the source, which is the member that led during the upgrade. Logical
replication carries rows only: whatever else changes ends the way back.

Patroni is told to ignore the source's slots. It would create a lost one again, and the follower
would then miss rows without noticing.

This file is run like `major.py`, and knows all of its verbs.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.files import sync_folder, write_durably
from pgstead.agent.common.sql import conninfo
from pgstead.agent.common.wait import attempts
from pgstead.agent.postgres.role_code import SHADOWS, search_path
from pgstead.agent.upgrades.folders import Failed, version_of
from pgstead.agent.upgrades.major import PORT, ROOM, Upgrade, main

NAME = "pgstead_way_back"
"""Of the schema and the publication in each database, and the prefix of slots and subscriptions."""

FOLLOWER = "50433"
"""The follower's port, on a socket alone."""

SLOTS = "FROM pg_replication_slots WHERE starts_with(slot_name, 'pgstead_way_back')"

DATABASES = """
SELECT json_object_agg('pgstead_way_back_' || left(md5(datname), 16), datname)
FROM pg_database WHERE datallowconn AND NOT datistemplate"""

# The tables that are published. `identity` is the index that tells a changed row, if the WAL has
# less than the whole row; `key` is the one by which the follower finds it.
PUBLISHED = """
(SELECT c.oid, relreplident, identity, key,
  EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '') AS generates,
  EXISTS (SELECT FROM pg_attribute JOIN pg_index ON indexrelid = key
    WHERE attrelid = c.oid AND attgenerated <> '' AND attnum = ANY (indkey)) AS generates_key
FROM pg_class c, LATERAL (
  SELECT max(indexrelid) FILTER (WHERE CASE relreplident
      WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) AS identity,
    max(indexrelid) FILTER (WHERE indisprimary) AS primary_key
  FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate) AS indexes,
  coalesce(identity, primary_key) AS key
WHERE relkind = 'r' AND relrewrite = 0 AND pg_relation_is_publishable(c.oid)) AS published"""

# Event triggers of the user's or of an extension do not fire for what pgstead does. pgaudit's would
# fail on the follower, which preloads no library.
UNSEEN = "SET session_replication_role = replica;"

# Whether each column of a published table has an equality operator, down to the elements of arrays
# and the fields of rows. Asking the planner would run the functions of the table's indexes.
COMPARABLE = """NOT EXISTS (
  WITH RECURSIVE parts (id) AS (
    SELECT atttypid FROM pg_attribute WHERE attrelid = published.oid AND attnum > 0
    UNION SELECT part FROM parts JOIN pg_type ON oid = id, LATERAL (
      SELECT typbasetype UNION ALL SELECT typelem WHERE typlen = -1
      UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
    ) AS within (part))
  SELECT FROM parts JOIN pg_type ON oid = id
  WHERE typtype = 'b' AND NOT (typlen = -1 AND typelem <> 0) AND NOT EXISTS (
    SELECT FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod
    WHERE opcdefault AND amname IN ('btree', 'hash') AND (opcintype = id OR opcintype IN (
      SELECT casttarget FROM pg_cast
      WHERE castsource = id AND castmethod = 'b' AND castcontext = 'i'))))"""

TABLES = f"""SET jit = off;
SELECT coalesce(json_object_agg(kind, names), json_build_object()) FROM (
  SELECT kind, array_agg(oid::regclass::text ORDER BY oid) AS names FROM (
    SELECT oid, CASE
      WHEN generates_key THEN 'generated_key'
      WHEN key IS NULL AND generates THEN 'hopeless'
      WHEN key IS NULL THEN CASE WHEN {COMPARABLE} THEN 'keyless' ELSE 'hopeless' END
      WHEN identity IS NULL AND generates AND :new >= 18 THEN 'generated_identity'
    END AS kind FROM {PUBLISHED}
    UNION ALL SELECT oid, 'apart' FROM pg_class
    WHERE relkind = 'm' OR (relkind = 'r' AND relpersistence = 'u')) AS tables
  WHERE kind IS NOT NULL GROUP BY kind) AS kinds"""

UNFOLLOWED = ("hopeless", "generated_key", "generated_identity")
"""Kinds of tables whose updates the follower cannot apply, or PostgreSQL 18 refuses to publish."""

OF_DATABASE = """
SELECT json_build_object('large', EXISTS (SELECT FROM pg_largeobject_metadata),
  'timescale', EXISTS (SELECT FROM pg_extension WHERE extname = 'timescaledb'))"""

OF_SERVER = """
SELECT json_build_object(
  'tablespaces', ARRAY(SELECT spcname FROM pg_tablespace WHERE spcname !~ '^pg_'),
  'templates', ARRAY(SELECT datname FROM pg_database
    WHERE (datistemplate OR NOT datallowconn) AND datname NOT IN ('template0', 'template1')),
  'slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'))"""

# No tables: a user's publication FOR ALL TABLES would send their rows to a subscriber that lacks
# them. A change of the schema is noted as one of the comments on this schema. COMMENT would wait
# for concurrent changes, and an object made by an extension's script would become a part of it.
SCHEMA = f"""
CREATE SCHEMA pgstead_way_back;
CREATE VIEW pgstead_way_back.changes AS SELECT description AS command FROM pg_description
WHERE classoid = 'pg_namespace'::regclass AND objoid = to_regnamespace('pgstead_way_back');
CREATE MATERIALIZED VIEW pgstead_way_back.keyless (id, identity) AS
SELECT oid, relreplident FROM {PUBLISHED} WHERE identity IS NULL AND relreplident <> 'f';
"""

# The source may become a standby, which refuses serializable transactions, and a subscription
# cannot send options. A setting of the role in the database overrides that of the database.
NOT_SERIALIZABLE = r"""
CREATE MATERIALIZED VIEW pgstead_way_back.overridden (name) AS
SELECT 'default_transaction_isolation'
FROM pg_db_role_setting, unnest(setconfig) AS setting,
  (SELECT oid AS here FROM pg_database WHERE datname = current_database()) AS database,
  (SELECT oid AS me FROM pg_roles WHERE rolname = current_user) AS role
WHERE setdatabase IN (0, here) AND setrole IN (0, me)
  AND starts_with(setting, 'default_transaction_isolation=')
HAVING bool_or(setting ILIKE '%=serializable') AND NOT bool_or(setdatabase = here AND setrole = me);
SELECT format('ALTER ROLE CURRENT_USER IN DATABASE %I SET %I FROM CURRENT', current_database(),
  name) FROM pgstead_way_back.overridden \gexec
"""

# A published table without a key refuses updates, so the publication goes with the first change of
# the schema, which may make such a table. Of concurrent changes, all are noted and one drops it.
# That one may be rolled back: another waits for it if it leaves a table that would refuse updates.
PUBLISH = rf"""{UNSEEN}{SCHEMA}{NOT_SERIALIZABLE}
SELECT format('ALTER TABLE ONLY %s REPLICA IDENTITY FULL', id::regclass)
FROM pgstead_way_back.keyless \gexec
CREATE PUBLICATION pgstead_way_back FOR ALL TABLES;
CREATE FUNCTION pgstead_way_back.unpublish() RETURNS void LANGUAGE plpgsql
SET session_replication_role = replica AS $$ BEGIN
  PERFORM pg_advisory_xact_lock(hashtextextended('pgstead_way_back', 0));
  DROP PUBLICATION IF EXISTS pgstead_way_back;
END $$;
CREATE FUNCTION pgstead_way_back.changed() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$ DECLARE
  counted text := CASE WHEN current_query() ~* '^\s*alter extension \S+ update\s*;?\s*$'
    THEN 'table%' ELSE '%' END;
BEGIN
  IF tg_tag IN ('REINDEX', 'REFRESH MATERIALIZED VIEW') THEN RETURN;
  ELSIF tg_event = 'sql_drop' THEN
    PERFORM FROM pg_event_trigger_dropped_objects()
    WHERE original AND NOT is_temporary AND object_type LIKE counted;
  ELSE
    PERFORM FROM pg_event_trigger_ddl_commands()
    WHERE schema_name IS DISTINCT FROM 'pg_temp' AND coalesce(object_type, '') LIKE counted;
  END IF;
  IF NOT FOUND THEN RETURN; END IF;
  IF NOT EXISTS (SELECT FROM pgstead_way_back.changes) THEN
    INSERT INTO pg_description VALUES
      (to_regnamespace('pgstead_way_back'), 'pg_namespace'::regclass, pg_backend_pid(), tg_tag);
    RAISE WARNING 'after this change of the schema, the upgrade cannot be rolled back any more';
  END IF;
  IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'pgstead_way_back') THEN RETURN; END IF;
  IF pg_try_advisory_xact_lock(hashtextextended('pgstead_way_back', 0)) OR EXISTS (
    SELECT FROM {PUBLISHED}
    WHERE generates_key OR (identity IS NULL AND (generates OR relreplident <> 'f')))
  THEN PERFORM pgstead_way_back.unpublish(); END IF;
END $$;
GRANT USAGE ON SCHEMA pgstead_way_back TO PUBLIC;
GRANT SELECT ON ALL TABLES IN SCHEMA pgstead_way_back TO PUBLIC;
SELECT format('CREATE EVENT TRIGGER pgstead_way_back_%s ON %1$s'
    ' EXECUTE FUNCTION pgstead_way_back.changed()', event),
  format('ALTER EVENT TRIGGER pgstead_way_back_%s ENABLE ALWAYS', event)
FROM unnest(ARRAY['sql_drop', 'ddl_command_end']) AS event \gexec
SELECT pg_create_logical_replication_slot(:'slot', 'pgoutput');
"""

# Any database's owner can make a schema of that name, with views that call its functions.
HAS_OWN_SCHEMA = """EXISTS (SELECT FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner
  WHERE nspname = 'pgstead_way_back' AND rolsuper)"""

# An earlier pgstead made no `overridden`.
UNPUBLISH = rf"""{UNSEEN}
SELECT {HAS_OWN_SCHEMA} AS published \gset
\if :published
SET lock_timeout = '2s';
BEGIN;
DROP EVENT TRIGGER IF EXISTS pgstead_way_back_sql_drop, pgstead_way_back_ddl_command_end;
DROP PUBLICATION IF EXISTS pgstead_way_back;
COMMIT;
SELECT format('ALTER TABLE ONLY %s REPLICA IDENTITY %s', id::regclass,
  CASE identity WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END)
FROM pgstead_way_back.keyless JOIN pg_class ON oid = id WHERE relreplident = 'f' \gexec
CREATE TABLE IF NOT EXISTS pgstead_way_back.overridden (name text);
SELECT format('ALTER ROLE CURRENT_USER IN DATABASE %I RESET %I', current_database(), name)
FROM pgstead_way_back.overridden \gexec
DROP SCHEMA pgstead_way_back CASCADE;
\endif
"""

# The source has checked each row and run its triggers. A subscription's worker would do so again:
# as the table's owner (since 16), later, and with an empty search path. So the follower's tables
# lose their checks, triggers and limits on the owner until it takes over. That is done in the
# catalog, since adding a check again would read the whole table while nobody can write. A domain's
# checks get a kind that PostgreSQL passes over. Functions, which indexes and generated columns
# still call, get a search path.
RELAX_RELATIONS = """
CREATE TABLE pgstead_way_back.relations AS
SELECT oid AS id, relchecks, relhastriggers, relforcerowsecurity, relacl FROM pg_class
WHERE relkind = 'r' AND oid >= 16384 AND relpersistence <> 't'
  AND (relchecks > 0 OR relhastriggers OR relforcerowsecurity OR relacl IS NOT NULL);
UPDATE pg_class SET (relchecks, relhastriggers, relforcerowsecurity, relacl) = (0, 'f', 'f', NULL)
WHERE oid IN (SELECT id FROM pgstead_way_back.relations);
UPDATE pg_constraint SET contype = 'C' WHERE contype = 'c' AND contypid >= 16384;
"""
RELAX_FUNCTIONS = f"""
CREATE TABLE pgstead_way_back.functions AS
SELECT p.oid AS id, proconfig FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal')
  AND NOT EXISTS (SELECT FROM unnest(proconfig) AS one WHERE starts_with(one, 'search_path='));
WITH {SHADOWS} UPDATE pg_proc SET proconfig = proconfig || (
  'search_path=' || {search_path("proowner", first="pronamespace")})
WHERE oid IN (SELECT id FROM pgstead_way_back.functions);
"""
RELAX = f"CREATE SCHEMA pgstead_way_back;{RELAX_RELATIONS}{RELAX_FUNCTIONS}"
RESTORE_RELATIONS = """
UPDATE pg_class SET (relchecks, relhastriggers, relforcerowsecurity, relacl)
  = (was.relchecks, was.relhastriggers, was.relforcerowsecurity, was.relacl)
FROM pgstead_way_back.relations AS was WHERE oid = id;
UPDATE pg_constraint SET contype = 'c' WHERE contype = 'C';
"""
RESTORE_FUNCTIONS = """
UPDATE pg_proc SET proconfig = was.proconfig FROM pgstead_way_back.functions AS was WHERE oid = id;
"""

# A subscription's worker has no connection options. The settings of its owner, a role without a
# password that only the follower has, override those of the database.
SUBSCRIBE = rf"""{UNSEEN}
BEGIN;
{RELAX}
SELECT 'CREATE ROLE pgstead_way_back SUPERUSER LOGIN'
WHERE to_regrole('pgstead_way_back') IS NULL \gexec
SELECT format('ALTER ROLE pgstead_way_back SET %I FROM CURRENT', name) FROM pg_settings
WHERE source = 'client' AND name <> 'application_name' \gexec
ALTER ROLE pgstead_way_back SET role = 'none';
SET ROLE pgstead_way_back;
CREATE SUBSCRIPTION :"slot" CONNECTION :'source' PUBLICATION pgstead_way_back
WITH (create_slot = false, copy_data = false);
COMMIT;
"""

UNSUBSCRIBE = rf"""{UNSEEN}
SELECT format('ALTER SUBSCRIPTION %I DISABLE', subname),
  format('ALTER SUBSCRIPTION %I SET (slot_name = NONE)', subname),
  format('DROP SUBSCRIPTION %I', subname)
FROM pg_subscription WHERE subname = :'slot' \gexec
SELECT to_regclass('pgstead_way_back.relations') IS NOT NULL AS relaxed \gset
BEGIN;
\if :relaxed
{RESTORE_RELATIONS}{RESTORE_FUNCTIONS}
\endif
DROP SCHEMA IF EXISTS pgstead_way_back CASCADE;
COMMIT;
"""

# Event triggers do not see what all databases share.
SHARED = """
SELECT md5(string_agg(line, ',' ORDER BY line COLLATE "C")) FROM (
  SELECT a::text FROM pg_authid a UNION ALL SELECT m::text FROM pg_auth_members m
  UNION ALL SELECT s::text FROM pg_db_role_setting s
  UNION ALL SELECT (oid, datname, datdba, datacl, datallowconn)::text FROM pg_database
) AS shared (line)"""

# Both versions began with the same pages, and a page that is written gets another xmin.
LARGE_OBJECTS = """
SELECT CASE WHEN :thorough OR pg_relation_size('pg_largeobject') < 1e8 THEN concat(
  (SELECT (count(*), sum(xmin::text::bigint)) FROM pg_largeobject),
  (SELECT (count(*), sum(oid::bigint)) FROM pg_largeobject_metadata)) END"""

FOLLOWING = f"""
SELECT json_build_object('slots', count(*) FILTER (WHERE wal_status <> 'lost'),
  'follows', bool_and(active), 'behind', greatest(max(written - confirmed_flush_lsn), 0),
  'kept', greatest(max(written - restart_lsn), 0))
FROM (SELECT *, CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
  ELSE pg_current_wal_lsn() END AS written {SLOTS}) AS slots"""

APPLIED = """
SELECT json_object_agg(subname, coalesce(pg_replication_origin_progress('pg_' || oid, true), '0/0'))
FROM pg_subscription"""

# Transactions that insert, update, delete or truncate, and end after the follower's last one.
MISSING = """
SELECT count(*) FROM (
  SELECT FROM pg_logical_slot_peek_binary_changes(:'slot', NULL, NULL,
    'proto_version', '1', 'publication_names', 'pgstead_way_back')
  GROUP BY xid::text
  HAVING bool_or(lsn > :'applied') AND bool_or(chr(get_byte(data, 0)) IN ('I', 'U', 'D', 'T'))
) AS missing"""

SEQUENCES = r"""
SELECT format('SELECT format(%L, %L, last_value, is_called) FROM %2$s',
  'SELECT setval(%L, %s, %L);', oid::regclass)
FROM pg_class WHERE relkind = 'S' AND relpersistence <> 't' \gexec
"""


class WayBack(Upgrade):
    """One member of a cluster that is upgraded with a way back.

    Of the options, `way` is a `clusters.upgrades.fallback.WayBack`, and `machine` this member.
    """

    UNLOCKED = (*Upgrade.UNLOCKED, "look")

    def __init__(self, options: dict[str, Any]) -> None:
        super().__init__(options)
        self.way = options["way"]
        self.databases: dict[str, str] = self.way["databases"]
        self.is_source = options["machine"] == self.way["source"]
        self.kept = Path(f"{self.data}.way-back")
        self.note = Path(f"{self.kept}.json")
        self.ended = Path(f"{self.kept}.ended")
        self.log = Path(f"{self.kept}.log")
        if Path(options["passwords"]).exists():  # which stays right when the password changes
            os.environ["PGPASSFILE"] = options["passwords"]

    def _version_at(self, port: str = "") -> int:
        return version_of(self.kept if port == FOLLOWER else self.data)

    # -- during the upgrade

    def survey(self) -> dict[str, Any]:
        """Whether the old version could follow this server, and what it would not get."""
        databases = json.loads(self._ask(DATABASES))
        found = {
            one: json.loads(self._ask(OF_DATABASE, database=one)) for one in databases.values()
        }
        problems = list(self._limits(len(databases)))
        if any(one["timescale"] for one in found.values()):
            problems.append("TimescaleDB makes tables by itself, which the old version would lack")
        return {
            **self._tables(databases.values()),
            **json.loads(self._ask(OF_SERVER)),
            "large": [name for name, one in found.items() if one["large"]],
            "problems": problems,
            "databases": databases,
            "code": self._exposed_code(subscriber=version_of(self.data)),
        }

    def _tables(self, databases: Iterable[str], port: str = "") -> dict[str, list[str]]:
        """The tables that replication has trouble with, by the kind of trouble."""
        found: dict[str, list[str]] = {kind: [] for kind in (*UNFOLLOWED, "keyless", "apart")}
        for name in databases:
            said = self._ask(TABLES, "-v", f"new={self.way['new']}", database=name, port=port)
            for kind, tables in json.loads(said).items():
                found[kind] += [f"{name}: {table}" for table in tables]
        return found

    def _limits(self, databases: int) -> Iterator[str]:
        if self._ask("SELECT count(*) FROM pg_subscription") != "0":
            yield "it has subscriptions, which both versions would read"
        # Copying a standby takes two senders and a slot.
        needed = int(self._ask("SELECT count(*) FROM pg_replication_slots")) + databases + 2
        for name in ("max_replication_slots", "max_wal_senders"):
            if int(self._ask(f"SHOW {name}")) < needed:
                yield f"{databases} databases need {name} to be {needed} or more"

    def room(self) -> dict[str, Any]:
        """Bytes that a second copy of the data needs here and that are free, and where WAL is."""
        size = int(self._ask("SELECT sum(pg_database_size(oid)) FROM pg_database"))
        wal = self.data / "pg_wal"
        return {
            "needed": size + size // 10 + ROOM,
            "free": shutil.disk_usage(self.data).free,
            "wal_apart": wal.is_symlink() or wal.is_mount(),
        }

    def _before_clients(self) -> dict[str, Any]:
        if json.loads(self._ask(DATABASES, port=PORT)) != self.databases:
            raise Failed("databases were made or removed since the check")
        tables = self._tables(self.databases.values(), PORT)
        if unfit := [name for kind in UNFOLLOWED for name in tables[kind]]:
            raise Failed(f"tables were changed since the check: {', '.join(unfit)}")
        for slot, name in self.databases.items():
            self._ask(PUBLISH, "-v", f"slot={slot}", database=name, port=PORT)
        return {**super()._before_clients(), "shared": self._ask(SHARED, port=PORT)}

    def swap(self) -> dict[str, Any]:
        """The slots are watched from the first moment on."""
        self._write_note()
        return super().swap()

    def back(self) -> dict[str, Any]:
        """An upgrade that is undone leaves no way back."""
        self.forget()
        return super().back()

    def stay(self) -> None:
        """Put the old data aside for the follower; the member copies the new version's."""
        if not self.kept.exists():
            self.data.rename(self.kept)
        self.data.mkdir(mode=0o700, exist_ok=True)
        if not self.note.exists():
            for slot in (self.kept / "pg_replslot").iterdir():
                shutil.rmtree(slot)
            # As after a crash: unlogged tables have no files on a standby, and recovery makes them.
            (self.kept / "standby.signal").unlink(missing_ok=True)
            self._write_note()

    def _write_note(self) -> None:
        """The service calls this program with these options."""
        write_durably(self.note, json.dumps(self.options), only_writer=True)

    # -- while the new version serves

    def tend(self) -> None:
        """One round of the service: keep the follower going, and drop slots that are of no use."""
        if not self.note.exists():
            return
        if self.is_source and self._serves():
            if reason := self._why_ended():
                self._drop_slots(reason)
        elif self.kept.exists() and (self.ended.exists() or time.time() > self.way["until"]):
            self.halt()
        elif self.kept.exists():
            self._start_follower()
            self._subscribe()

    def _serves(self) -> bool:
        return self._started([self.new / "pg_isready", *self._at()]).returncode == 0

    def _why_ended(self, port: str = "") -> str:
        """Why there is no way back any more, as the source knows it; empty if there is one."""
        if self.ended.exists():
            return self.ended.read_text("utf-8") or "it was ended"
        if time.time() > self.way["until"]:
            return "its time is over"
        if self._ask(SHARED, port=port) != self.way["shared"]:
            return "a role, a password or a database was changed"
        slots = json.loads(self._ask(FOLLOWING, port=port))
        if slots["slots"] < len(self.databases):
            return f"{self.way['source']} has lost its replication slots"
        if slots["kept"] > shutil.disk_usage(self.data).free:
            return "the old version fell so far behind that its WAL would have filled the disk"
        return next(self._schema_changes(port), "")

    def _schema_changes(self, port: str) -> Iterator[str]:
        for name in self.databases.values():
            asked = "SELECT command FROM pgstead_way_back.changes LIMIT 1"
            if command := self._ask(asked, database=name, port=port):
                yield f"the schema of database {name} was changed ({command})"

    def _drop_slots(self, reason: str) -> None:
        if not self.ended.exists():
            sys.stderr.write(f"the way back has ended: {reason}\n")
            with suppress(OSError):  # on a full disk, it is all the more urgent
                self.ended.write_text(reason, "utf-8")
        for _ in attempts(30, 0):
            if self._ask(f"SELECT count(*) {SLOTS}") == "0":
                return
            self._ask(f"SELECT pg_terminate_backend(active_pid) {SLOTS}")
            with suppress(Failed):  # the follower may be back already
                self._ask(f"SELECT pg_drop_replication_slot(slot_name) {SLOTS} AND NOT active")
        raise Failed("the slots of the way back are still in use after 30 s")

    def _start_follower(self, *, subscribing: bool = True) -> None:
        """With settings of its own: no clients, no archive, no jobs, and little memory.

        Its last start has the cluster's limits: Patroni would take over higher ones from the data.
        """
        if self._started([self.old / "pg_ctl", "-D", self.kept, "status"]).returncode == 0:
            return
        rules, workers = Path(f"{self.kept}.hba"), len(self.databases) + 2
        rules.write_text("local all all trust\n", "utf-8")
        settings = {
            "hba_file": rules,
            "ident_file": os.devnull,
            "unix_socket_permissions": "0700",
            "cluster_name": "way-back",
            "archive_mode": "off",
            "logging_collector": "off",
            "shared_preload_libraries": "",
            "synchronous_standby_names": "",
            "shared_buffers": "128MB",
            "huge_pages": "off",
            "max_logical_replication_workers": 0,
        }
        limits = {
            "max_connections": 100,
            "max_locks_per_transaction": 1024,  # subscribing locks every table
            "max_logical_replication_workers": workers,
            "max_worker_processes": workers + 2,
            "wal_retrieve_retry_interval": "1s",
        }
        settings.update(limits if subscribing else {})
        options = [f"--{name}={value}" for name, value in settings.items()]
        self._start_on(self.old, self.kept, FOLLOWER, self.log, *options)

    def _subscribe(self) -> None:
        there = self._ask("SELECT subname FROM pg_subscription", port=FOLLOWER).split()
        for slot in self.databases.keys() - there:
            source = conninfo(
                host=self.way["address"],
                port=self.port,
                user=self.user,
                dbname=self.databases[slot],
                passfile=self.options["passwords"],
                sslmode="verify-full",
                sslrootcert=self.options["authority"],
                connect_timeout="5",
                # Before 15, a subscription does not ask for these by itself.
                options="-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3",
            )
            given = ("-v", f"slot={slot}", "-v", f"source={source}")
            self._ask(SUBSCRIBE, *given, database=self.databases[slot], port=FOLLOWER)

    def halt(self) -> None:
        """Stop the follower."""
        self._stop(self.old, self.kept)

    def look(self) -> dict[str, Any]:
        """The way back, and what this member knows of its condition."""
        found: dict[str, Any] = {"way": self.way}
        try:
            if self.is_source:
                found["ended"] = self._why_ended()
                found.update(json.loads(self._ask(FOLLOWING)))
                found["large"] = self._large_objects("", thorough=False)
            elif self.kept.exists():
                found["log"] = str(self.log)
                found["large"] = self._large_objects(FOLLOWER, thorough=False)
        except Failed as error:
            found["error"] = str(error)
        return found

    def _large_objects(self, port: str, *, thorough: bool) -> dict[str, str]:
        """A digest by database; empty where that takes long, unless it is to be `thorough`."""
        return {
            name: self._ask(LARGE_OBJECTS, "-v", f"thorough={thorough}", database=name, port=port)
            for name in self.databases.values()
        }

    # -- going back

    def applied(self) -> dict[str, Any]:
        """Where the last transaction ends that the follower has on disk, by slot."""
        return {
            "applied": json.loads(self._ask(APPLIED, port=FOLLOWER)),
            "large": self._large_objects(FOLLOWER, thorough=True),
        }

    def prove(self) -> dict[str, Any]:
        """Ask the stopped source whether the follower has it all; tells how to set sequences."""
        alone = ("--archive_mode=off", "--autovacuum=off", "--shared_preload_libraries=")
        self._start_on(self.new, self.data, PORT, self.work / "start.log", *alone)
        try:
            if lacks := self._why_ended(PORT) or next(self._lacking(), ""):
                raise Failed(lacks)
            names = self.databases.values()
            return {one: self._ask(SEQUENCES, database=one, port=PORT) for one in names}
        finally:
            self.stop_new()

    def _lacking(self) -> Iterator[str]:
        if self._ask("SELECT count(*) FROM pg_prepared_xacts", port=PORT) != "0":
            yield "prepared transactions are open: commit or roll them back"
        if self._large_objects(PORT, thorough=True) != self.options["large"]:
            yield "large objects were changed"
        for slot, name in self.databases.items():
            given = ("-v", f"slot={slot}", "-v", f"applied={self.options['applied'][slot]}")
            if (count := self._ask(MISSING, *given, database=name, port=PORT)) != "0":
                yield f"the old version lacks {count} transactions of database {name}"

    def set_sequences(self) -> None:
        """Set the follower's sequences by what `prove` told."""
        self._start_follower()
        for name, sql in json.loads(self.packed.read_text("utf-8")).items():
            self._ask(f"{sql}\nCHECKPOINT", database=name, port=FOLLOWER)

    def take_over(self) -> dict[str, Any]:
        """Put the follower's data in its member's place; the new version's is kept beside it."""
        if self.kept.exists():
            self.ended.touch()
            self.halt()
            self._start_follower(subscribing=False)
            for slot, name in self.databases.items():
                self._ask(UNSUBSCRIBE, "-v", f"slot={slot}", database=name, port=FOLLOWER)
            self._ask(f"DROP ROLE IF EXISTS {NAME}", port=FOLLOWER)
            self.halt()
            if self.data.exists():
                self.data.rename(f"{self.data}{self.options['keep']}")
            self.kept.rename(self.data)
            sync_folder(self.data.parent)
        self.forget()
        return {"system": self._control(self.old, self.data)["Database system identifier"]}

    def give_way(self) -> None:
        """Put the new version's data aside, to copy the old version's."""
        self.forget()
        if self._has_new():
            self.data.rename(self.former)

    def make_room(self) -> None:
        """Remove what `give_way` has put aside."""
        shutil.rmtree(self.former, ignore_errors=True)

    # -- staying with the new version

    def close(self) -> None:
        """Have the source keep no more WAL, and the follower stop."""
        if self.is_source:
            self._drop_slots("`pgstead upgrade --finish` has begun")
        self.ended.touch()
        self.halt()

    def unpublish(self) -> None:
        """Leave the leader's databases as they were."""
        for name in self._databases():
            self._ask(UNPUBLISH, database=name)

    def discard(self) -> None:
        """Remove the old version's data."""
        shutil.rmtree(self.kept, ignore_errors=True)
        self.forget()

    def forget(self) -> None:
        """Remove the note, so that the service idles, and the files beside it."""
        for path in (self.note, *self.data.parent.glob(f"{self.kept.name}.*")):
            path.unlink(missing_ok=True)


if __name__ == "__main__":
    raise SystemExit(main(WayBack, *sys.argv[1:]))
