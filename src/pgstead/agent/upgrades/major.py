"""Upgrades a server's data to another major version of PostgreSQL, on the server's own machine.

pgstead sends this file there and runs it: `python3 FILE VERB OPTIONS`, OPTIONS being JSON. So it
needs nothing but Python 3.9 and PostgreSQL's programs of both versions. The answer is JSON. Every
verb may be run again, also after one that was killed.

The new data is made beside the old, of hard links to its files (pg_upgrade --link). Where a server
of the new version writes, the old files are changed with it: `touched` tells whether one did.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from typing import Any

from pgstead.agent.common.files import read_text, sync_folder, write_durably
from pgstead.agent.common.pgdata import is_running, parse_controldata, read_postmaster
from pgstead.agent.common.process import (
    Completed,
    become_user,
    end_process,
    has_ended,
    run_program,
    start_program,
)
from pgstead.agent.common.sql import PSQL_SCRIPT, conninfo, quote_literal, quote_setting
from pgstead.agent.common.units import format_size
from pgstead.agent.common.wait import wait_for_zero, wait_until
from pgstead.agent.common.work import work_of
from pgstead.agent.postgres.collations import (
    carry_statement,
    differences_query,
    mark_statement,
    versions_query,
)
from pgstead.agent.postgres.lock_table import (
    LOCK_ROOM,
    LOCKED_BY_DUMP,
    lock_capacity,
    lock_shortage,
)
from pgstead.agent.postgres.pgoptions import UNCONVERTED, pgoptions
from pgstead.agent.postgres.role_code import EXPOSED, PLANNING, exposed
from pgstead.agent.upgrades.folders import (
    OLD_WAL,
    Failed,
    contents,
    discard,
    disks,
    in_tablespaces,
    move_wal,
    obstacles,
    share_wal_disk,
    tablespaces,
    tidy_wal,
    version_of,
)
from pgstead.agent.upgrades.links import decode, encode, extent, lack, pack, unpack

PORT = "50432"
"""Of the servers that run for a moment, on a socket alone; pg_upgrade's own usual port."""

START_SECONDS, LEAST_WORK = 300, 16
"""A server that starts or stops is waited for while it does so much `_work_in` so many seconds."""

STALL_SECONDS = 600
"""For pg_upgrade to do any work. Linking many files on a slow disk shows little."""

PATIENCE = 30
"""Seconds without progress, after which a standby or the archive is no longer waited for."""

CONFIRMS = 90
"""Seconds for a subscriber to confirm a position. Debezium does it once a minute."""

NEXT_ID = "Latest checkpoint's NextXID"
ROOM = 256 << 20
ROOM_OF_DATABASE = 12 << 20
"""Bytes: a new database has a catalog of 8 MB, and pg_upgrade writes its dump."""

CARRIED = (
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "shared_preload_libraries",
    "wal_level",
)
"""Settings that the new server needs while pg_upgrade fills it."""

FACTS = """
SELECT json_build_object(
  'invalid', ARRAY(SELECT quote_ident(datname) FROM pg_database WHERE datconnlimit = -2),
  'altered', ARRAY(SELECT DISTINCT name FROM pg_file_settings
    WHERE sourcefile LIKE '%/postgresql.auto.conf'),
  'user', (SELECT rolname FROM pg_authid WHERE oid = 10),
  'prepared', (SELECT count(*) FROM pg_prepared_xacts),
  'subscriptions', (SELECT json_agg(subname) FROM pg_subscription),
  'longest', (SELECT extract(epoch FROM max(now() - xact_start)) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()),
  'encoding', (SELECT pg_encoding_to_char(encoding) FROM pg_database WHERE datname = 'template0'),
  'template', (SELECT to_json(d) FROM pg_database d WHERE datname = 'template0'),
  'settings', (SELECT json_object_agg(name, setting) FROM pg_settings
    WHERE name = ANY (:'carried') OR (name LIKE '%.%' AND source = 'configuration file')),
  'checksums', current_setting('data_checksums'),
  'keep', current_setting('max_slot_wal_keep_size'),
  'segment', pg_size_bytes(current_setting('wal_segment_size')) >> 20
)"""

SLOTS = """
SELECT coalesce(json_agg(s), '[]') FROM (
  SELECT *, EXISTS (SELECT FROM pg_stat_replication WHERE pid = active_pid AND state = 'streaming')
    AS is_read, current_setting('sync_replication_slots', true) = 'on' AS syncs
  FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary) AS s"""

MAKE_SLOT = """
SELECT pg_create_logical_replication_slot(:'slot_name', :'plugin', false, :'two_phase')
WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = :'slot_name')"""

UNCONFIRMED = """
FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
  AND confirmed_flush_lsn < current_setting('pgstead.position')::pg_lsn"""

# A smart shutdown refuses new sessions, and lasts as long as this one.
DRAIN = rf"""
\! kill -TERM "$POSTMASTER"
DO $$ BEGIN LOOP
  PERFORM pg_sleep(0.02), pg_stat_clear_snapshot();
  PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend'
    AND pid <> pg_backend_pid() AND application_name !~ '^Patroni( |$)';
  EXIT WHEN NOT FOUND;
  IF clock_timestamp() > now() + '{PATIENCE} s' THEN
    RAISE 'a session has not ended within {PATIENCE} s';
  END IF;
END LOOP; END $$;
SELECT set_config('pgstead.position', pg_logical_emit_message(true, 'pgstead', '')::text, false)
\gset
DO $$ BEGIN
  WHILE (SELECT bool_and(active) {UNCONFIRMED}) AND clock_timestamp() < now() + '{CONFIRMS} s' LOOP
    PERFORM pg_sleep(0.02);
  END LOOP;
END $$;
SELECT count(pg_terminate_backend(active_pid)) {UNCONFIRMED} \gset
SELECT coalesce(json_agg(slot_name), '[]') {UNCONFIRMED};
SELECT pg_sleep({PATIENCE});
"""

OUTDATED = """
SELECT quote_ident(name) || ' ' || installed_version FROM pg_available_extensions
WHERE installed_version <> default_version"""

# Since 18, a table whose updates are published must publish the generated columns of its replica
# identity. An upgraded publication does not, so PostgreSQL refuses the table's updates and deletes.
UNPUBLISHED_COLUMNS = """
SELECT DISTINCT c.oid::regclass::text
FROM pg_publication p, pg_get_publication_tables(pubname::text) AS published, pg_class c
JOIN pg_attribute ON attrelid = c.oid AND attgenerated <> ''
WHERE (pubupdate OR pubdelete) AND relkind = 'r'
  AND c.oid IN (SELECT published.relid UNION SELECT relid FROM pg_partition_tree(published.relid))
  AND (relreplident = 'f' OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid
    AND attnum = ANY (indkey) AND (indisreplident OR (indisprimary AND relreplident = 'd'))))"""

LINKED_FILES = """
SELECT pg_relation_filepath(oid) FROM pg_class
WHERE relpersistence = 'p' AND relkind IN ('r', 'm', 't', 'i') AND relfilenode <> 0
  AND (oid >= 16384 OR oid = 'pg_largeobject'::regclass)"""

RELATIONS = "SELECT oid::regclass::text FROM pg_class WHERE relpersistence <> 't' AND "

CONFIRMED_WRITES = "synchronous_standby_names = 'pgstead_nobody' # only during an upgrade\n"
"""Commits wait until Patroni names the standbys, also one without patroni/standby_names.py."""


class Upgrade:
    """The data folder of one server, and the programs of both versions."""

    UNLOCKED: tuple[str, ...] = ("finish",)
    """Verbs that may run beside others."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.old, self.new = Path(options["old"]), Path(options["new"])
        self.data = Path(options["data"])
        self.sockets, self.port = options["sockets"], str(options["port"])
        self.user = options["user"]
        self.options = options
        self.fresh = self.data.with_name(f"{self.data.name}.new")
        self.former = self.data.with_name(f"{self.data.name}.old")
        self.work = self.data.with_name(f"{self.data.name}.upgrade")
        self.secret = self.work.with_suffix(".upgrade.secret")
        self.packed = self.work.with_suffix(".upgrade.pack")
        os.environ.update(
            PGPASSFILE=f"{self.work}.pgpass", LC_ALL="C", PGCONNECT_TIMEOUT="5", PGTZ="UTC"
        )

    # -- while the server serves

    def inspect(self) -> dict[str, Any]:
        """Remove what an earlier attempt left; tells the layout of disks, and what hinders."""
        for folder in (self.fresh, self.former):
            discard(folder)
        for mark in ("converted", "spoiled"):
            (self.work / mark).unlink(missing_ok=True)
        new = self._major(self.new)
        for part in in_tablespaces(self.data, new):
            with suppress(OSError):  # an empty one is left if pg_upgrade was killed early
                part.rmdir()
        needed = ROOM + ROOM_OF_DATABASE * int(self._ask("SELECT count(*) FROM pg_database"))
        full = (
            f"{place} has {format_size(free)} free, and {format_size(needed)} are needed"
            for place in disks(self.data)
            if (free := shutil.disk_usage(place).free) < needed
        )
        return {
            "problems": [*obstacles(self.data, new), *full],
            "tablespaces": sorted(map(str, tablespaces(self.data).values())),
            "wal_disk": (self.data / "pg_wal").is_symlink(),
        }

    def prepare(self) -> dict[str, Any]:
        """Make an empty cluster of the new version, and try the upgrade on the schema.

        The trial is left to `confirm` if it may run a role's `code`, of which the user is to know.
        """
        found, facts = self.inspect(), self._facts()
        problems = [*found["problems"], *self._hindrances(facts), *self._too_many_tables()]
        problems += list(self._unread_slots()) or self._slow_subscribers()
        if not problems:
            self._initialise(facts)
            problems += [*self._checked(), *self._without_backups()]
        code = self._exposed_code()
        write_durably(self.work / "code", json.dumps(code))
        untried = {"problems": problems, "seconds": 0.0, "outdated": []}
        self._note_collations()
        return {
            **found,
            **self.collations(),
            **{key: facts[key] for key in ("subscriptions", "longest", "altered")},
            **(untried if problems or code else self._trial(facts)),
            "code": code,
        }

    def confirm(self) -> dict[str, Any]:
        """Tell the problems that remain once the user has agreed to the `code` of `prepare`."""
        agreed = json.loads((self.work / "code").read_text("utf-8"))
        if added := [name for name in self._exposed_code() if name not in agreed]:
            return {"problems": [f"since the check, roles have added code: {', '.join(added)}"]}
        return self._trial(self._facts()) if agreed else {"problems": []}

    def _facts(self) -> dict[str, Any]:
        return dict(json.loads(self._ask(FACTS, "-v", f"carried={{{','.join(CARRIED)}}}")))

    def _exposed_code(self, subscriber: int = 0) -> list[str]:
        """The objects whose code pg_upgrade, or a `subscriber` of that version, may run."""
        return [
            f"{database}: {name}"
            for database in self._databases()
            for name in exposed(
                json.loads(self._ask(f"SET jit = off; {EXPOSED}", database=database)),
                subscriber=subscriber,
            )
        ]

    def _trial(self, facts: dict[str, Any]) -> dict[str, Any]:
        seconds, problems = self._rehearsed()
        found = {"outdated": []} if problems else self._rehearsed_updates()
        shutil.rmtree(self.fresh)
        self._initialise(facts)
        return {"problems": problems, "seconds": seconds, **found}

    def _hindrances(self, facts: dict[str, Any]) -> Iterator[str]:
        for name in facts["invalid"]:
            yield f"database {name} is invalid, since it was dropped in part: DROP DATABASE {name}"
        if facts["user"] != self.user:
            yield f"the cluster was made by the role {facts['user']}, not {self.user}"
        if facts["prepared"]:
            yield f"{facts['prepared']} prepared transactions are open: commit or roll them back"
        version = self._run([self.new / "postgres", "--version"])
        if re.search(r"\) 17\.[0-5]\b", version) and facts["keep"] != "-1":
            yield "PostgreSQL 17.0 to 17.5 cannot upgrade with max_slot_wal_keep_size: use 17.6"
        if version_of(self.data) < 18 <= self._major(self.new):  # noqa: PLR2004
            for name in self._databases():
                if tables := self._list(UNPUBLISHED_COLUMNS, name):
                    yield (
                        "PostgreSQL 18 would refuse updates of published tables whose replica"
                        f" identity has a generated column ({name}: {', '.join(tables[:20])}):"
                        " give them another REPLICA IDENTITY"
                    )

    def _too_many_tables(self) -> list[str]:
        """Also notes how many of the largest databases pg_upgrade can dump at the same time.

        The old server cannot get a higher limit for that while: its standbys would stop at it.
        """
        room = json.loads(self._ask(LOCK_ROOM))
        counts = {name: int(self._ask(LOCKED_BY_DUMP, database=name)) for name in self._databases()}
        sums = accumulate(sorted(counts.values(), reverse=True))
        write_durably(self.work / "jobs", str(sum(one <= lock_capacity(room) for one in sums)))
        largest = max(counts, key=counts.__getitem__)
        if why := lock_shortage(counts[largest], room):
            return [f"the dump of database {largest} needs {why} in `parameters` first"]
        return []

    def _unread_slots(self) -> Iterator[str]:
        """Note the subscribers' slots. A server that stops sends everything to those that read."""
        text = self._ask(SLOTS)
        write_durably(self.work / "slots", text)
        return (_unread(one["slot_name"]) for one in json.loads(text) if not one["is_read"])

    def _slow_subscribers(self) -> list[str]:
        """A server does not stop until its subscribers have confirmed all that they got."""
        if not self._slots():
            return []
        position = self._ask("SELECT pg_current_wal_flush_lsn()")
        asked = f"SET pgstead.position = {quote_literal(position)}; SELECT slot_name {UNCONFIRMED}"
        wait_for_zero(lambda: len(self._ask(asked).split()), CONFIRMS)
        return [_unread(name) for name in self._ask(asked).split()]

    def _slots(self) -> list[dict[str, Any]]:
        noted = self.work / "slots"
        return json.loads(noted.read_text("utf-8")) if noted.exists() else []

    def _initialise(self, facts: dict[str, Any]) -> None:
        template = facts["template"]
        words = [
            *(self.new / "initdb", "-D", self.fresh, "-U", self.user, "--no-sync"),
            *("--auth=scram-sha-256", f"--pwfile={self.secret}"),
            *("-E", facts["encoding"], f"--wal-segsize={facts['segment']}"),
            *(f"--lc-collate={template['datcollate']}", f"--lc-ctype={template['datctype']}"),
        ]
        provider = {"i": "icu", "b": "builtin"}.get(template.get("datlocprovider", "c"))
        if provider:
            locale = template.get("datlocale") or template.get("daticulocale")
            words += [f"--locale-provider={provider}", f"--{provider}-locale={locale}"]
        if facts["checksums"] == "on":
            words.append("--data-checksums")
        elif self._major(self.new) >= 18:  # noqa: PLR2004 - where they are the default
            words.append("--no-data-checksums")
        self._run(words)
        shutil.copy2(self.fresh / "postgresql.conf", self.work / "postgresql.conf")
        with (self.fresh / "postgresql.conf").open("a", encoding="utf-8") as file:
            for name, value in facts["settings"].items():
                file.write(f"{name} = {quote_setting(value)}\n")

    def _major(self, programs: Path) -> int:
        return int(re.findall(r"\) (\d+)", self._run([programs / "postgres", "--version"]))[0])

    def _checked(self) -> list[str]:
        """What pg_upgrade finds; its reasons are in files that it names."""
        done = self._started(self._pg_upgrade("--check", "--link"))
        if done.returncode == 0:
            return []
        said = done.stdout + done.stderr
        _, _, why = said.partition("fatal\n")
        if not why and (logged := self._logged(said)):
            return [f"pg_upgrade --check fails: {logged}"]
        lines = [line.strip() for line in (why or said).splitlines() if line.strip()]
        words = " ".join(one for one in lines if not re.search(r"exiting|^/|^-+$|  ok$", one))
        named = re.findall(r"^\s*(/\S+\.txt)$", said, re.MULTILINE)
        listed = [one for path in named for one in Path(path).read_text("utf-8").splitlines()]
        return [": ".join(filter(None, (words, "; ".join(listed[:20]))))]

    def _logged(self, said: str) -> str:
        """The ends of the log that a failed pg_upgrade names, and of the server's."""
        logs = re.findall(r'last few lines of "([^"]+)"', said)[:1]
        servers = self.fresh.glob("pg_upgrade_output.d/*/log/pg_upgrade_server.log")
        ends = (_tail(one) for one in dict.fromkeys((*map(Path, logs), *servers))) if logs else ()
        return "\n".join(filter(None, ends))

    def _rehearsed(self) -> tuple[float, list[str]]:
        """Whether the new version takes the schema, which pg_upgrade's checks leave out.

        That is most of what an upgrade does while nobody can write: also tells its seconds.
        """
        schema = self.work / "schema.sql"
        began = time.monotonic()
        self._start("-b")
        try:
            what = ("--schema-only", "--binary-upgrade", "--quote-all-identifiers", "-f", schema)
            # With tablespaces, the trial would write into those of the server that serves.
            how = ("--no-tablespaces", f"--lock-wait-timeout={PATIENCE * 1000}")
            done = self._started([self.new / "pg_dumpall", *self._at(), *what, *how])
            why = "the schema cannot be read"
            if done.returncode == 0:
                options = ("-d", "template1", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", schema)
                done = self._started([self.new / "psql", *self._at(PORT), *options])
                why = "the new version does not take the schema; its newest minor version may"
        finally:
            self._stop(self.new, self.fresh)
            schema.unlink(missing_ok=True)
        seconds = time.monotonic() - began
        return seconds, [f"{why}: {_words_of(done.stderr)}"] if done.returncode else []

    def _rehearsed_updates(self) -> dict[str, Any]:
        """The extensions that `finish` will not be able to update, and the `collations` then.

        The new version may use another ICU than the old one on the same machine.
        """
        self._start("--session_replication_role=replica")  # event triggers could reach outside
        try:
            self._carry_collations(marking=False)
            return {"outdated": list(self._update_extensions(PORT)), **self.collations(PORT)}
        finally:
            self._stop(self.new, self.fresh)

    def collations(self, port: str = "") -> dict[str, Any]:
        """Those by which the server sorts differently from its indexes, by database."""
        major = self._major(self.new) if port else version_of(self.data)
        query = f"SET jit = off; SELECT to_json(differing) FROM ({differences_query(major)}) AS one"  # noqa: S608
        found = (
            (name, json.loads(self._ask(query, database=name, port=port)))
            for name in self._databases(port)
        )
        return {"collations": {name: differing for name, differing in found if differing}}

    def _note_collations(self) -> None:
        query = f"SET jit = off; {versions_query(version_of(self.data))}"
        found = {name: self._ask(query, database=name) for name in self._databases()}
        versions = {name: json.loads(text or "{}") for name, text in found.items()}
        write_durably(self.work / "collations", json.dumps(versions))

    def _carry_collations(self, *, marking: bool) -> None:
        """Give the new data the noted versions. This also tries a session in each database.

        Without `marking` here, the agent would do that, which counts as the first write.
        """
        noted = json.loads((self.work / "collations").read_text("utf-8"))
        major = self._major(self.new)
        for name in self._databases(PORT):
            statements = ["SET jit = off"]
            if noted.get(name):
                statements += [
                    carry_statement(major, noted[name]),
                    *[mark_statement(major)] * marking,
                ]
            self._ask(";".join(statements), port=PORT, database=name)

    def _start(self, *options: str) -> None:
        """Start the new version on its new data, for nobody but us."""
        log = self.work / "start.log"
        # Jobs of extensions and subscriptions would write; `convert` syncs everything at its end.
        idle = ("--autovacuum=off", "--max_worker_processes=0", "--fsync=off")
        self._start_on(self.new, self.fresh, PORT, log, *options, *idle, *self._private())

    def _private(self) -> tuple[str, ...]:
        """Options for a socket that only this user can open: checking passwords takes time."""
        rules = self.work / "pg_hba.conf"
        rules.write_text("local all all trust\n", "utf-8")
        return "--unix_socket_permissions=0700", f"--hba_file={rules}"

    def _start_on(self, programs: Path, folder: Path, port: str, log: Path, *options: str) -> None:
        """Start a server that listens on a socket alone."""
        quiet = ("--listen_addresses=", f"--unix_socket_directories={self.sockets}")
        words = shlex.join(["-p", port, *options, *quiet])
        start = ("start", "-s", "-w", "-t", str(START_SECONDS), "-l", log, "-o", words)
        try:
            self._run([programs / "pg_ctl", "-D", folder, *start])
        except Failed as error:
            if _gets_there(folder, lambda: _is_ready(folder)):
                return
            version = self._major(programs)
            raise Failed(f"PostgreSQL {version} does not start: {error}\n{_tail(log)}") from None

    def _without_backups(self) -> Iterator[str]:
        """An older pgBackRest does not know every version: it tries a repository of its own."""
        if not (program := self.options["pgbackrest"]):
            return
        place = self.work / "repository"
        words = ("--config=/dev/null", "--stanza=trial", f"--repo1-path={place}", "--no-online")
        quiet = ("--log-level-file=off", f"--lock-path={place}", "--log-level-console=error")
        done = self._started([program, *words, *quiet, f"--pg1-path={self.fresh}", "stanza-create"])
        shutil.rmtree(place, ignore_errors=True)
        if done.returncode != 0:
            yield f"its pgBackRest cannot back the new version up: {_tail_of(done.stdout)}"

    def measure(self) -> dict[str, Any]:
        """Pack how many bytes each table and index uses here, for the standbys to `compare`."""
        used = {}
        for database in self._databases():
            for name in filter(None, self._list(LINKED_FILES, database)):
                with suppress(FileNotFoundError):  # dropped meanwhile
                    if (self.data / name).exists():
                        used[name] = extent(self.data / name)[1]
        position = self._ask("SELECT pg_current_wal_flush_lsn()")
        return {"packed": self.packed.write_text(encode(used), "ascii"), "position": position}

    def compare(self) -> dict[str, Any]:
        """Why this standby could not link its files, by file; a table may just have been cut."""
        used, _ = decode(self.packed.read_text("ascii"))
        self.packed.unlink()
        if why := self._why_behind(self.options["until"]):
            return {"": why}
        return {name: why for name, size in used.items() if (why := lack(self.data / name, size))}

    def _why_behind(self, position: str) -> str:
        """Wait while this standby gets closer to that position; empty once it is there."""
        if self._ask("SELECT pg_is_wal_replay_paused()") == "t":
            return "its replay of WAL is paused"
        behind = f"SELECT {quote_literal(position)} - pg_last_wal_replay_lsn()"
        if not wait_for_zero(lambda: int(self._ask(behind)), PATIENCE):
            return f"it has replayed no WAL for {PATIENCE} s"
        return ""

    def checkpoint(self) -> dict[str, Any]:
        """Do now what the server would do when it stops, as that takes longer with more data.

        A standby first replays up to `until`, the position that the leader tells here.
        """
        waiting = self.data / "pg_wal/archive_status"
        if until := self.options.get("until"):
            self._why_behind(until)
        elif not self.options.get("hurried") and self._ask("SHOW archive_mode") != "off":
            wait_for_zero(lambda: len(list(waiting.glob("*.ready"))) - 1, PATIENCE)
        self._ask("CHECKPOINT")
        self._sync(self.data)
        return {} if until else {"position": self._ask("SELECT pg_current_wal_flush_lsn()")}

    def _sync(self, folder: Path) -> None:
        self._run(["sync", "-f", *disks(folder)])

    def check_slots(self) -> dict[str, Any]:
        """Once more, at the last moment: a subscriber may have left since the check.

        A collation may have come into use, too.
        """
        self._note_collations()
        for problem in self._unread_slots():
            raise Failed(problem)
        return {"slots": len(self._slots())}

    # -- while nobody writes

    def drain(self) -> None:
        """End all clients, and see that the subscribers have everything; the server must stop next.

        Before version 17, a stopped server does not tell that: its slots on disk are outdated.
        """
        session = {
            "PGOPTIONS": pgoptions(self._version_at()),
            "POSTMASTER": (self.data / "postmaster.pid").read_text("utf-8").split()[0],
        }
        script = self.work / "drain.sql"
        script.write_text(DRAIN, "utf-8")
        argv = [self.new / "psql", *self._at(), "-d", "postgres", *PSQL_SCRIPT, "-f", script]
        # It ends with the server.
        psql = start_program(argv, os.environ | session, stderr=subprocess.STDOUT, cwd=self.work)
        said = psql.stdout.readline().decode(errors="replace") if psql.stdout else ""
        if not said.startswith("["):
            raise Failed(f"the subscribers could not be asked: {said}")
        for name in json.loads(said):
            raise Failed(_unread(name))

    def stop(self) -> dict[str, Any]:
        """Stop the old server cleanly; tells where its data ends.

        A standby is given time to replay what the leader wrote last, which ends at `until`.
        """
        if until := self.options.get("until"):
            behind = f"SELECT {quote_literal(until)} - pg_last_wal_replay_lsn() + 1"
            wait_for_zero(lambda: int(self._ask(behind)) if is_running(self.data) else 0, 60, 0.05)
        self._stop(self.old, self.data)
        control = self._control(self.old, self.data)
        if not control["Database cluster state"].startswith("shut down"):
            raise Failed(f"the data is {control['Database cluster state']}, not shut down cleanly")
        return {
            "position": control["Latest checkpoint location"],
            "system": control["Database system identifier"],
        }

    def convert(self) -> dict[str, Any]:
        """Fill the new cluster, and see that a server starts on it.

        Tells its identifier, and the size of the file that it has packed for standbys.
        """
        options = shlex.join((*self._private(), "--archive_mode=off", "--jit=off"))
        words = ["--link", f"--old-options={options}", f"--new-options={options}"]
        if self._major(self.new) >= 15:  # noqa: PLR2004 - which has this option
            words.append("--no-sync")
        share_wal_disk(self.fresh, self.data)
        self._convert_data(words)
        self._mark()  # from here on a write to old files can be seen
        self._start("--wal_level=logical")
        try:
            self._carry_collations(marking=True)
            found = self._before_clients()
        finally:
            self._stop(self.new, self.fresh)
        if self._touched(self.fresh):
            raise Failed("the new version has written to the old data")
        self._mark()
        shutil.copy2(self.work / "postgresql.conf", self.fresh / "postgresql.conf")
        with start_program(["sync", "-f", *disks(self.fresh)], stderr=None) as syncing:
            system = self._control(self.new, self.fresh)["Database system identifier"]
            packed = self.packed.write_text(self._pack() if self.options["pack"] else "", "ascii")
        if syncing.returncode != 0:
            raise Failed("the new data could not be written to disk")
        return {**found, "system": system, "packed": packed}

    def _before_clients(self) -> dict[str, Any]:
        """Make the subscribers' slots again, which pg_upgrade keeps only from version 17 on."""
        for slot in self._slots():
            keys = ("slot_name", "plugin", "two_phase")
            given = (f"--set={key}={slot.get(key, False)}" for key in keys)
            self._ask(MAKE_SLOT, *given, database=slot["database"], port=PORT)
        return {}

    def _mark(self) -> None:
        """Note when the new data was whole, and its next transaction."""
        write_durably(self.work / "converted", self._control(self.new, self.fresh)[NEXT_ID])

    def _touched(self, folder: Path) -> bool:
        """Whether a file that the old version shares was written since it was linked."""
        mark = self.work / "converted"
        if not mark.exists():
            return False
        since = mark.stat().st_mtime_ns
        return any(
            stat.S_ISREG(one.st_mode) and one.st_nlink > 1 and one.st_mtime_ns >= since
            for _, one in contents(folder)
        )

    def _pack(self) -> str:
        # Patroni would restart a standby to give it these slots; it must not get any others.
        copied = (
            slot for slot in self._slots() if not (slot.get("failover") and slot.get("syncs"))
        )
        slots = {slot["slot_name"] for slot in copied}

        def wanted(name: str) -> bool:
            top, *below = name.split("/")
            return top != "pg_upgrade_output.d" and (top != "pg_replslot" or {*below[:1]} <= slots)

        return pack(self.data, self.fresh, wanted)

    def lay(self) -> None:
        """Make the leader's new data beside this standby's old, of what it packed and of links."""
        discard(self.fresh)
        new = self._major(self.new)
        for why in obstacles(self.data, new):
            raise Failed(why)
        unpack(self.packed.read_text("ascii"), self.data, self.fresh, new)
        self._sync(self.fresh)  # a server trusts data that was shut down cleanly
        self._mark()
        self.packed.unlink()

    def swap(self) -> dict[str, Any]:
        """Put the new data in the old one's place, if it is whole; tells whether it is there."""
        if self.fresh.exists() and (self.work / "converted").exists():
            if self.data.exists():
                discard(self.former)
                move_wal(self.data, OLD_WAL)
                self.data.rename(self.former)
            move_wal(self.fresh)
            self.fresh.rename(self.data)
            sync_folder(self.data.parent)
        if self._has_new():
            self._confirm_writes(needed=self.options.get("strict", False))
        return {"new": self._has_new()}

    def _confirm_writes(self, *, needed: bool) -> None:
        """Add `CONFIRMED_WRITES` to the file that Patroni includes in its own, or remove it."""
        files = (self.data / name for name in ("postgresql.base.conf", "postgresql.conf"))
        if file := next((one for one in files if one.exists()), None):
            line, before = CONFIRMED_WRITES.encode(), file.read_bytes()
            after = line * needed + re.sub(rb".* # only during an upgrade\n", b"", before)
            if after != before:
                write_durably(file, after, only_writer=True)

    def _has_new(self) -> bool:
        version = version_of(self.data)
        return bool(version) and version == self._major(self.new)

    def stop_new(self) -> None:
        """A clean stop waits until the subscribers that are connected have confirmed everything."""
        self._stop(self.new, self.data)

    def written(self) -> dict[str, Any]:
        """Whether the new version has taken a transaction, as far as that is known."""
        if not self._has_new():
            return {"written": False}
        mark = self.work / "converted"
        if not mark.exists():  # copied from another server of the new version
            return {"written": True}
        epoch, number = map(int, mark.read_text("utf-8").split(":"))
        if is_running(self.data):
            now = int(self._ask("SELECT pg_snapshot_xmax(pg_current_snapshot())"))
            return {"written": now > (epoch << 32) + number}
        control = self._control(self.new, self.data)
        clean = control["Database cluster state"].startswith("shut down")
        return {"written": not clean or control[NEXT_ID] != f"{epoch}:{number}"}

    def back(self) -> dict[str, Any]:
        """Put the old data back; tells whether it is still whole."""
        self._stop(self.new, self.fresh)
        spoiled = self.work / "spoiled"
        if self._touched(self.data if self.former.exists() else self.fresh):
            spoiled.touch()
        if self.former.exists():
            discard(self.fresh)
            if self.data.exists():
                self.data.rename(self.fresh)
            self.former.rename(self.data)
        control = self.data / "global/pg_control"
        kept = control.with_name("pg_control.old")
        if kept.exists() and not control.exists():
            kept.rename(control)
        (self.work / "converted").unlink(missing_ok=True)
        discard(self.fresh)
        move_wal(self.data)
        self._confirm_writes(needed=self.options.get("strict", False))
        return {"whole": self.data.exists() and not spoiled.exists()}

    def clear(self) -> None:
        """Remove the data, to be copied from another server."""
        for folder in (self.fresh, self.former, self.data):
            discard(folder)
        (self.work / "spoiled").unlink(missing_ok=True)  # the copy may lead before the next `back`

    # -- once the new version serves

    def finish(self) -> dict[str, Any]:
        """Update extensions, and gather statistics; tells what is left to do."""
        outdated, unanalyzed = list(self._update_extensions()), list(self._analyze())
        return {"outdated": outdated, "unanalyzed": unanalyzed, **self.collations()}

    def _update_extensions(self, port: str = "") -> Iterator[str]:
        """Tells those that stay as they are. They run on the new version's libraries."""
        for database in self._databases(port):
            for found in self._list(OUTDATED, database, port):
                name = found.rpartition(" ")[0]
                update = f"SET lock_timeout = '5s';\nALTER EXTENSION {name} UPDATE"
                try:
                    self._ask(update, database=database, port=port)
                except Failed as error:
                    yield f"{found} in database {database} ({_words_of(str(error))})"

    def _analyze(self) -> Iterator[str]:
        """Tells the tables that are left without statistics."""
        keeps = self._major(self.new) >= 18  # noqa: PLR2004 - it keeps most, and has ANALYZE ONLY
        jobs = str(max(1, (os.cpu_count() or 2) // 2))
        words = ["--all", "--analyze-in-stages", "--jobs", jobs]
        words += ["--missing-stats-only"] if keeps else []
        # vacuumdb leaves out partitioned tables, as autovacuum does, and ends at the first error.
        left = "relkind = 'p'" if keeps else "relkind = 'p' AND NOT relispartition"
        if self._started([self.new / "vacuumdb", *self._at(), *words]).returncode != 0:
            left = f"({left} OR relkind IN ('r', 'm'))"
        for database in self._databases():
            for table in self._list(RELATIONS + left, database):
                try:
                    self._ask(f"ANALYZE {'ONLY' if keeps else ''} {table}", database=database)
                except Failed as error:
                    yield f"{table} in database {database} ({_words_of(str(error))})"

    def clean(self) -> None:
        """Remove what only the upgrade needed; the old files are links to the new ones."""
        self._confirm_writes(needed=False)
        for folder in (self.fresh, self.former):
            discard(folder)
        tidy_wal(self.data)
        shutil.rmtree(self.work, ignore_errors=True)
        for path in self.data.parent.glob(f"{self.work.name}.*"):
            path.unlink()

    # -- PostgreSQL's programs

    def _pg_upgrade(self, *words: str) -> list[Any]:
        cores = os.cpu_count() or 1
        jobs = min(cores, int(read_text(self.work / "jobs") or cores)) or 1
        return [
            *(self.new / "pg_upgrade", "-b", self.old, "-B", self.new),
            *("-d", self.data, "-D", self.fresh, "-U", self.user, f"--socketdir={self.sockets}"),
            *("-p", PORT, "-P", PORT, "-j", str(jobs), *words),
        ]

    def _convert_data(self, words: list[str]) -> None:
        """Run pg_upgrade for as long as it gets on. If it fails, none of its servers is left."""
        seconds, folders = self.options.get("patience", STALL_SECONDS), (self.data, self.fresh)
        log = self.work / "pg_upgrade.out"
        with log.open("wb") as output:
            streams: dict[str, Any] = {"stdout": output, "stderr": output, "cwd": self.work}
            process = start_program(self._pg_upgrade(*words), self._environment(), **streams)
        work = _work_in(self.work, *folders)
        while not has_ended(process, seconds):
            before, work = work, _work_in(self.work, *folders)
            if abs(work - before) < 1:
                break
        if (code := process.returncode) == 0:
            return
        said = log.read_bytes().decode(errors="replace")
        end_process(process)
        for programs, folder in zip((self.old, self.new), folders):
            for mode in ("fast", "immediate"):  # the second also ends a process that hangs
                if is_running(folder):
                    self._started([programs / "pg_ctl", "-D", folder, "stop", "-t15", "-m", mode])
        if code is None:
            raise Failed(f"pg_upgrade has made no progress for {seconds} s:\n{_tail_of(said)}")
        raise Failed(self._logged(said) or _tail_of(said))

    def _stop(self, programs: Path, folder: Path) -> None:
        if is_running(folder):
            seconds = str(START_SECONDS)
            stop = ("stop", "-s", "-w", "-m", "fast", "-t", seconds)
            try:
                self._run([programs / "pg_ctl", "-D", folder, *stop])
            except Failed:
                if not _gets_there(folder, lambda: not is_running(folder)):
                    raise

    def _control(self, programs: Path, folder: Path) -> dict[str, Any]:
        return parse_controldata(self._run([programs / "pg_controldata", folder]))

    def _ask(self, sql: str, *more: str, database: str = "postgres", port: str = "") -> str:
        options = ("-d", conninfo(dbname=database), *PSQL_SCRIPT, *more)
        session = pgoptions(self._version_at(port))
        return self._run([self.new / "psql", *self._at(port), *options], sql, session).strip()

    def _version_at(self, port: str = "") -> int:
        """A major version that the server on that port has at least."""
        del port
        return version_of(self.data)

    def _at(self, port: str = "") -> tuple[str, ...]:
        """How programs connect: to the server that serves, or to the one on that port."""
        return ("-h", self.sockets, "-p", port or self.port, "-U", self.user)

    def _databases(self, port: str = "") -> list[str]:
        asked = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2"
        return self._list(asked, port=port)

    def _list(self, sql: str, database: str = "postgres", port: str = "") -> list[str]:
        """The values of a query's one column, whatever characters they have."""
        found = self._ask(f"SELECT to_json(ARRAY({sql}))", database=database, port=port)
        return list(json.loads(found))

    def _run(self, words: list[Any], said: str = "", session: str = "") -> str:
        done = self._started(words, said, session)
        if done.returncode != 0:
            name = Path(words[0]).name
            raise Failed(f"{name}: {_tail_of(done.stderr or done.stdout)}")
        return done.stdout

    def _environment(self, session: str = "") -> dict[str, str]:
        session = session or pgoptions(self._version_at(), client_encoding=UNCONVERTED, **PLANNING)
        return {**os.environ, "PGOPTIONS": session}

    def _started(self, words: list[Any], said: str = "", session: str = "") -> Completed:
        """Servers that it starts keep neither our output nor the lock open."""
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            options: dict[str, Any] = {"stdout": output, "stderr": errors, "cwd": self.work}
            done = run_program(words, self._environment(session), None, said, **options)
            output.seek(0)
            errors.seek(0)
            texts = [one.read().decode(errors="replace") for one in (output, errors)]
        return Completed(done.args, done.returncode, *texts)


def _is_ready(folder: Path) -> bool:
    return is_running(folder) and read_postmaster(str(folder)).status == "ready"


def _gets_there(folder: Path, is_there: Callable[[], bool]) -> bool:
    """Wait on while the server works: recovery and the last checkpoint grow with the data."""
    while is_running(folder):
        before = _work_in(folder)
        ended = wait_until(lambda: is_there() or not is_running(folder), START_SECONDS)
        if ended or _work_in(folder) - before < LEAST_WORK:
            break
    return is_there()


def _work_in(*folders: Path) -> float:
    """The work of the processes that run in there. Those of a server run in its data."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if any(folder.samefile(process / "cwd") for folder in folders):
                pids.append(process.name)
    return work_of(pids)[0]


def _unread(slot: str) -> str:
    return (
        f"replication slot {slot} would lose the changes that it holds: connect its subscriber and"
        f" let it catch up, or remove the slot with `{slot}: {{drop: true}}` in `slots`"
    )


def _words_of(said: str) -> str:
    """The server's error in psql's output, on one line."""
    error = re.split(r"\n(?:HINT|CONTEXT):", said.partition("ERROR:")[2] or said)[0]
    lines = error.replace("DETAIL:", "").splitlines()[:6]
    return "; ".join(" ".join(one.split()) for one in lines)


def _tail(path: Path) -> str:
    return _tail_of(path.read_bytes().decode(errors="replace")) if path.exists() else ""


def _tail_of(text: str) -> str:
    return "\n".join([line for line in text.splitlines() if line.strip()][-6:])


def main(kind: type[Upgrade], verb: str, options: str) -> int:
    """Do what the verb says, once whatever an earlier pgstead began has ended."""
    become_user("postgres")  # PostgreSQL's programs refuse to work for root
    os.umask(0o077)
    upgrade = kind(json.loads(options))
    # The folder: this file is replaced when pgstead sends it again.
    lock = os.open(upgrade.data.parent, os.O_RDONLY)
    if verb not in kind.UNLOCKED:
        fcntl.flock(lock, fcntl.LOCK_EX)
    try:
        upgrade.work.mkdir(mode=0o700, exist_ok=True)
        answer = getattr(upgrade, verb)() or {}
    except Failed as error:
        sys.stderr.write(f"{error}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"{error.filename or verb}: {error.strerror}\n")
        return 1
    sys.stdout.write(json.dumps(answer))
    return 0


if __name__ == "__main__":
    raise SystemExit(main(Upgrade, *sys.argv[1:]))
