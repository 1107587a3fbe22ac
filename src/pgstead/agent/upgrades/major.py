"""Upgrades a server's data to another major version of PostgreSQL, on the server's own machine.

pgstead sends this file there and runs it: `python3 FILE VERB OPTIONS`, OPTIONS being JSON. So it
needs nothing but Python 3.9 and PostgreSQL's programs of both versions. The answer is JSON. Every
verb may be run again, also after one that was killed.

The new data is made beside the old, of hard links to its files (pg_upgrade --link). Where a server
of the new version writes, the old files are changed with it: `touched` tells whether one did.
"""

from __future__ import annotations

import base64
import fcntl
import io
import json
import os
import pwd
import re
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.postgres.pgoptions import UNCONVERTED, pgoptions

PAGE = 8192
PORT = "50432"
"""Of the servers that run for a moment, on a socket alone; pg_upgrade's own usual port."""

START_SECONDS = 600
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
  'databases', (SELECT count(*) FROM pg_database),
  'tablespaces', (SELECT json_agg(spcname) FROM pg_tablespace
    WHERE spcname NOT IN ('pg_default', 'pg_global')),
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
    AS is_read
  FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary) AS s"""

MAKE_SLOT = """
SELECT pg_create_logical_replication_slot(:'slot_name', :'plugin', false, :'two_phase')
WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = :'slot_name')"""

EXTENSIONS = """
SELECT format('ALTER EXTENSION %I UPDATE', name) FROM pg_available_extensions
WHERE installed_version <> default_version \\gexec
"""


class Failed(Exception):
    """Something that pgstead tells the user."""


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

    def prepare(self) -> dict[str, Any]:
        """Make an empty cluster of the new version, and have pg_upgrade check both."""
        for folder in (self.fresh, self.former):
            shutil.rmtree(folder, ignore_errors=True)
        for mark in ("converted", "spoiled"):
            (self.work / mark).unlink(missing_ok=True)
        carried = f"carried={{{','.join(CARRIED)}}}"
        facts = json.loads(self._ask(FACTS, "-v", carried))
        problems = [*self._hindrances(facts), *self._unread_slots()]
        if not problems:
            self._initialise(facts)
            problems += [*self._checked(), *self._without_backups()]
        rehearsal = 0.0
        if not problems:
            rehearsal, problems = self._rehearsed()
            shutil.rmtree(self.fresh)
            self._initialise(facts)
        return {
            "problems": problems,
            "seconds": rehearsal,
            "subscriptions": facts["subscriptions"],
            "longest": facts["longest"],
        }

    def _hindrances(self, facts: dict[str, Any]) -> Iterator[str]:
        needed = ROOM + ROOM_OF_DATABASE * facts["databases"]
        free = shutil.disk_usage(self.data).free
        if free < needed:
            yield f"{self.data.parent} has {free >> 20} MB free, and {needed >> 20} MB are needed"
        if facts["tablespaces"]:
            yield f"tablespaces are not supported: {', '.join(facts['tablespaces'])}"
        wal = self.data / "pg_wal"
        if wal.is_symlink() or wal.is_mount():
            yield f"{wal} is on a disk of its own, which is not supported"
        if facts["user"] != self.user:
            yield f"the cluster was made by the role {facts['user']}, not {self.user}"
        if facts["prepared"]:
            yield f"{facts['prepared']} prepared transactions are open: commit or roll them back"
        version = self._run([self.new / "postgres", "--version"])
        if re.search(r"\) 17\.[0-5]\b", version) and facts["keep"] != "-1":
            yield "PostgreSQL 17.0 to 17.5 cannot upgrade with max_slot_wal_keep_size: use 17.6"

    def _unread_slots(self) -> Iterator[str]:
        """Note the subscribers' slots. A server that stops sends everything to those that read."""
        text = self._ask(SLOTS)
        (self.work / "slots").write_text(text, "utf-8")
        for slot in json.loads(text):
            if not slot["is_read"]:
                yield (
                    f"replication slot {slot['slot_name']} would lose the changes that it holds:"
                    " connect its subscriber and let it catch up, or drop the slot"
                )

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
                text = value.replace("'", "''")
                file.write(f"{name} = '{text}'\n")

    def _major(self, programs: Path) -> int:
        return int(re.findall(r"\) (\d+)", self._run([programs / "postgres", "--version"]))[0])

    def _checked(self) -> list[str]:
        """What pg_upgrade finds; its reasons are in files that it names."""
        done = self._started(self._pg_upgrade("--check"))
        if done.returncode == 0:
            return []
        said = done.stdout + done.stderr
        _, _, why = said.partition("fatal\n")
        lines = [line.strip() for line in (why or said).splitlines() if line.strip()]
        words = " ".join(line for line in lines if "exiting" not in line and line[0] != "/")
        named = re.findall(r"^\s*(/\S+\.txt)$", said, re.MULTILINE)
        listed = [one for path in named for one in Path(path).read_text("utf-8").splitlines()]
        return [": ".join(filter(None, (words, "; ".join(listed[:20]))))]

    def _rehearsed(self) -> tuple[float, list[str]]:
        """Whether the new version takes the schema, which pg_upgrade's checks leave out.

        That is most of what an upgrade does while nobody can write: also tells its seconds.
        """
        schema = self.work / "schema.sql"
        began = time.monotonic()
        self._start("-b")
        try:
            what = ("--schema-only", "--binary-upgrade", "--quote-all-identifiers", "-f", schema)
            self._run([self.new / "pg_dumpall", *self._at(), *what])
            options = ("-d", "template1", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", schema)
            done = self._started([self.new / "psql", *self._at(PORT), *options])
        finally:
            self._stop(self.new, self.fresh)
            schema.unlink(missing_ok=True)
        seconds = time.monotonic() - began
        if done.returncode == 0:
            return seconds, []
        said = re.sub(r"^psql:.*?(?=ERROR:)", "", done.stderr, flags=re.MULTILINE)
        why = "the new version does not take the schema; its newest minor version may"
        return seconds, [f"{why}: {_tail_of(said)}"]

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

    def checkpoint(self) -> dict[str, Any]:
        """So that the server has little to write when it stops."""
        self._ask("CHECKPOINT")
        self._run(["sync", "-f", self.data])
        return {}

    def check_slots(self) -> dict[str, Any]:
        """Once more, at the last moment: a subscriber may have left since the check."""
        for problem in self._unread_slots():
            raise Failed(problem)
        return {}

    # -- while nobody writes

    def stop(self) -> dict[str, Any]:
        """Stop the old server cleanly; tells where its data ends.

        A standby is given time to replay what the leader wrote last, which ends at `until`.
        """
        until, end = self.options.get("until"), time.monotonic() + 60
        while until and time.monotonic() < end and _is_running(self.data):
            if self._ask(f"SELECT pg_last_wal_replay_lsn() > '{until}'") == "t":
                break
            time.sleep(0.05)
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
        done = self._started(self._pg_upgrade(*words))
        if done.returncode != 0:
            said = done.stdout + done.stderr
            logs = dict.fromkeys(re.findall(r'last few lines of "([^"]+)"', said))
            servers = map(str, self.fresh.glob("pg_upgrade_output.d/*/log/pg_upgrade_server.log"))
            ends = [_tail(Path(one)) for one in (*list(logs)[:1], *servers)]
            raise Failed("\n".join(filter(None, ends)) or _tail_of(said))
        self._mark()  # from here on a write to old files can be seen
        self._start("--wal_level=logical")
        try:
            for name in self._databases(PORT):
                self._ask("SELECT 1", port=PORT, database=name)
            found = self._before_clients()
        finally:
            self._stop(self.new, self.fresh)
        if self._touched(self.fresh):
            raise Failed("the new version has written to the old data")
        self._mark()
        shutil.copy2(self.work / "postgresql.conf", self.fresh / "postgresql.conf")
        with subprocess.Popen(["sync", "-f", self.fresh]) as syncing:  # noqa: S607 - coreutils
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
        next_one = self._control(self.new, self.fresh)[NEXT_ID]
        (self.work / "converted").write_text(next_one, "utf-8")

    def _touched(self, folder: Path) -> bool:
        """Whether a file that the old version shares was written since it was linked."""
        mark = self.work / "converted"
        if not mark.exists():
            return False
        since = mark.stat().st_mtime_ns
        return any(
            stat.S_ISREG(one.st_mode) and one.st_nlink > 1 and one.st_mtime_ns >= since
            for _, one in _contents(folder)
        )

    def _pack(self) -> str:
        """What of the new cluster is not the old one's, and which old files make up the rest.

        That is a line of JSON, and then each different page once: most are the same in all
        databases, or empty.
        """
        linked = {one.st_ino: name for name, one in _contents(self.data) if one.st_nlink > 1}
        # Patroni would restart a standby to give it these slots; it must not get any others.
        slots = {one["slot_name"] for one in self._slots() if not one.get("failover")}
        folders, links, files = [], [], {}
        pages: dict[bytes, int] = {}
        for name, status in _contents(self.fresh):
            top, *below = name.split("/")
            if top == "pg_upgrade_output.d" or (top == "pg_replslot" and {*below[:1]} - slots):
                continue
            if stat.S_ISDIR(status.st_mode):
                folders.append(name)
            elif status.st_ino in linked:
                links.append((name, linked[status.st_ino], status.st_size))
            else:
                with (self.fresh / name).open("rb") as file:
                    read = iter(partial(file.read, PAGE), b"")
                    files[name] = [pages.setdefault(page, len(pages)) for page in read]
        head = json.dumps([folders, links, files, list(map(len, pages))]).encode()
        return base64.b64encode(zlib.compress(b"".join((head, b"\n", *pages)), 1)).decode()

    def lay(self) -> dict[str, Any]:
        """Make the leader's new cluster here, of what it packed and own old files; then `swap`."""
        shutil.rmtree(self.fresh, ignore_errors=True)
        packed = io.BytesIO(zlib.decompress(base64.b64decode(self.packed.read_bytes())))
        folders, links, files, sizes = json.loads(packed.readline())
        pages = [packed.read(size) for size in sizes]
        for name in ("", *folders):
            (self.fresh / name).mkdir(mode=0o700)
        for name, numbers in files.items():
            (self.fresh / name).write_bytes(b"".join(pages[number] for number in numbers))
        for name, origin, size in links:
            own = self.data / origin
            if own.exists() and own.stat().st_size == size:
                os.link(own, self.fresh / name)
            # A standby has its own map of free space, and nothing of unlogged tables: servers make
            # both anew.
            elif not name.endswith("_fsm") and not (self.data / f"{_fork(origin)}_init").exists():
                raise Failed(f"{own} differs from the leader's")
        self.packed.unlink()
        self._run(["sync", "-f", self.fresh])  # a server trusts data that was shut down cleanly
        self._mark()
        return self.swap()

    def swap(self) -> dict[str, Any]:
        """Put the new data in the old one's place, if it is whole; tells whether it is there."""
        if self.fresh.exists() and (self.work / "converted").exists():
            if self.data.exists():
                shutil.rmtree(self.former, ignore_errors=True)
                self.data.rename(self.former)
            self.fresh.rename(self.data)
            flush(self.data.parent)
        return {"new": self._has_new()}

    def _has_new(self) -> bool:
        version = version_of(self.data)
        return bool(version) and version == self._major(self.new)

    def written(self) -> dict[str, Any]:
        """Whether the new version has taken a transaction, as far as that is known."""
        if not self._has_new():
            return {"written": False}
        mark = self.work / "converted"
        if not mark.exists():  # copied from another server of the new version
            return {"written": True}
        epoch, number = map(int, mark.read_text("utf-8").split(":"))
        if _is_running(self.data):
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
            shutil.rmtree(self.fresh, ignore_errors=True)
            if self.data.exists():
                self.data.rename(self.fresh)
            self.former.rename(self.data)
        control = self.data / "global/pg_control"
        kept = control.with_name("pg_control.old")
        if kept.exists() and not control.exists():
            kept.rename(control)
        shutil.rmtree(self.fresh, ignore_errors=True)
        return {"whole": self.data.exists() and not spoiled.exists()}

    def clear(self) -> dict[str, Any]:
        """Remove the data, to be copied from another server."""
        for folder in (self.data, self.fresh, self.former):
            shutil.rmtree(folder, ignore_errors=True)
        return {}

    # -- once the new version serves

    def finish(self) -> dict[str, Any]:
        """Update extensions, and gather what the planner has to know of tables."""
        for name in self._databases():
            self._ask(EXTENSIONS, database=name)
        jobs = str(max(1, (os.cpu_count() or 2) // 2))
        missing = ["--missing-stats-only"] if self._major(self.new) >= 18 else []  # noqa: PLR2004
        words = ["--all", "--analyze-in-stages", "--jobs", jobs, *missing]
        self._run([self.new / "vacuumdb", *self._at(), *words])
        return {}

    def clean(self) -> dict[str, Any]:
        """Remove what only the upgrade needed; the old files are links to the new ones."""
        for folder in (self.fresh, self.former, self.work):
            shutil.rmtree(folder, ignore_errors=True)
        for path in self.data.parent.glob(f"{self.work.name}.*"):
            path.unlink()
        return {}

    # -- PostgreSQL's programs

    def _pg_upgrade(self, *words: str) -> list[Any]:
        return [
            *(self.new / "pg_upgrade", "-b", self.old, "-B", self.new),
            *("-d", self.data, "-D", self.fresh, "-U", self.user, f"--socketdir={self.sockets}"),
            *("-p", PORT, "-P", PORT, "-j", str(os.cpu_count() or 1), *words),
        ]

    def _stop(self, programs: Path, folder: Path) -> None:
        if _is_running(folder):
            seconds = str(START_SECONDS)
            stop = ("stop", "-s", "-w", "-m", "fast", "-t", seconds)
            self._run([programs / "pg_ctl", "-D", folder, *stop])

    def _control(self, programs: Path, folder: Path) -> dict[str, Any]:
        lines = self._run([programs / "pg_controldata", folder]).splitlines()
        return {
            key.strip(): value.strip() for key, _, value in (one.partition(":") for one in lines)
        }

    def _ask(self, sql: str, *more: str, database: str = "postgres", port: str = "") -> str:
        options = ("-d", conninfo(dbname=database), "-XAtqw", "-v", "ON_ERROR_STOP=1", *more)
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
        found = self._ask("SELECT datname FROM pg_database WHERE datallowconn", port=port)
        return found.splitlines()

    def _run(self, words: list[Any], said: str = "", session: str = "") -> str:
        done = self._started(words, said, session)
        if done.returncode != 0:
            name = Path(words[0]).name
            raise Failed(f"{name}: {_tail_of(done.stderr or done.stdout)}")
        return done.stdout

    def _started(
        self, words: list[Any], said: str = "", session: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Servers that it starts keep neither our output nor the lock open."""
        session = session or pgoptions(self._version_at(), client_encoding=UNCONVERTED)
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            done = subprocess.run(
                list(map(str, words)),
                input=said.encode(),
                stdout=output,
                stderr=errors,
                cwd=self.work,
                env={**os.environ, "PGOPTIONS": session},
                check=False,
            )
            output.seek(0)
            errors.seek(0)
            texts = [one.read().decode(errors="replace") for one in (output, errors)]
        return subprocess.CompletedProcess(done.args, done.returncode, *texts)


def conninfo(**values: str) -> str:
    """These values as libpq reads them, whatever characters they have."""
    escaped = {key: re.sub(r"['\\]", r"\\\g<0>", value) for key, value in values.items()}
    return " ".join(f"{key}='{value}'" for key, value in escaped.items())


def version_of(folder: Path) -> int:
    """The major version of a data folder; 0 if there is no data."""
    try:
        return int((folder / "PG_VERSION").read_text("utf-8"))
    except (FileNotFoundError, ValueError):
        return 0


def flush(path: Path) -> None:
    """Write a file, or the names in a folder, to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _is_running(folder: Path) -> bool:
    """A server that was killed leaves its file, and another process may get its id."""
    try:
        pid = (folder / "postmaster.pid").read_text("utf-8").split()[0]
        return folder.samefile(f"/proc/{pid}/cwd")
    except (OSError, IndexError):
        return False


def _contents(folder: Path, prefix: str = "") -> Iterator[tuple[str, os.stat_result]]:
    """Everything in a folder by its relative path, each folder before what is in it."""
    for entry in list(os.scandir(folder)) if folder.exists() else ():
        yield prefix + entry.name, entry.stat(follow_symlinks=False)
        if entry.is_dir(follow_symlinks=False):
            yield from _contents(folder / entry.name, f"{prefix}{entry.name}/")


def _fork(name: str) -> str:
    """The path of a table's main file, for any of its forks and segments."""
    return re.sub(r"(_[a-z]+)?(\.\d+)?$", "", name)


def _tail(path: Path) -> str:
    return _tail_of(path.read_bytes().decode(errors="replace")) if path.exists() else ""


def _tail_of(text: str) -> str:
    return "\n".join([line for line in text.splitlines() if line.strip()][-6:])


def _become(name: str) -> None:
    """PostgreSQL's programs refuse to work for root."""
    if os.geteuid() == 0:
        user = pwd.getpwnam(name)
        os.initgroups(user.pw_name, user.pw_gid)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
        os.environ["HOME"] = user.pw_dir


def main(kind: type[Upgrade], verb: str, options: str) -> int:
    """Do what the verb says, once whatever an earlier pgstead began has ended."""
    _become("postgres")
    os.umask(0o077)
    upgrade = kind(json.loads(options))
    # The folder: this file is replaced when pgstead sends it again.
    lock = os.open(upgrade.data.parent, os.O_RDONLY)
    if verb not in kind.UNLOCKED:
        fcntl.flock(lock, fcntl.LOCK_EX)
    try:
        upgrade.work.mkdir(mode=0o700, exist_ok=True)
        answer = getattr(upgrade, verb)()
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
