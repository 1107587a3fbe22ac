"""A PostgreSQL that is started by hand on a copy, and the WAL that it replays.

It can write nowhere but in the copy, by several rules:

- It reads none of the original's settings, which may name files, commands and other servers.
- No link in the copy leads outside, and it cannot make one: pg_tblspc is read-only.
- It runs no background workers: no subscriptions, no scheduled jobs.
- Sessions load no libraries of a role or a database, and fire no login triggers.
- It neither archives nor fetches WAL itself. This program hands it each file.
- Where the kernel has Landlock, that forbids all other writes.
"""

from __future__ import annotations

import json
import os
import re
import select
import shlex
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from pgstead.agent.backups.confinement import confine
from pgstead.agent.backups.copies import Copy, note_copied_database, restore_again
from pgstead.agent.backups.database_records import copied_databases
from pgstead.agent.backups.disks import PG_WAL, bytes_in, names_in, remove_path
from pgstead.agent.backups.own_line import newest_timelines
from pgstead.agent.backups.server import Failure, Server, checked
from pgstead.agent.backups.tablespace_records import flipped, tablespace_records, wal_page_size
from pgstead.agent.backups.watch import Watch, with_time_left
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.pgdata import data_version, read_postmaster
from pgstead.agent.common.process import Child, Completed, has_ended, reason_of, start_program
from pgstead.agent.common.sql import PSQL_SCRIPT
from pgstead.agent.common.wal import WAL_FILE_NAME, segment_begin

_FETCH = "echo %f %p > ../asked && read -r status < ../answered && exit $status; exit 126"
"""PostgreSQL takes a status of up to 125 for the end of the archive, and ends there in silence."""

_IN_CONTROL_FILE = {
    "wal_level": "wal_level",
    "wal_log_hints": "wal_log_hints",
    "track_commit_timestamp": "track_commit_timestamp",
    "max_connections": "max_connections",
    "max_locks_per_transaction": "max_locks_per_xact",
    "max_prepared_transactions": "max_prepared_xacts",
}

_ASKED_IN_VAIN = 8
"""How often a standby fetches one segment before it is taken for damaged; thrice is usual."""

_INVALID_PAGE = re.compile(
    r"WARNING:  page \d+ of relation (?:base|pg_tblspc/\d+/\w+|global)/(?:(\d+)/)?\d"
)

_LEAST_BUFFERS = 128
"""MB of shared_buffers, as PostgreSQL has by default."""


def limits_of(server: Server, data: str) -> dict[str, str]:
    """The settings that the WAL records, as a data folder had them last; none if it is lost."""
    control = server.control(data)
    if control.get("wal_level setting") not in ("replica", "logical"):
        return {}
    return {name: control[f"{line} setting"] for name, line in _IN_CONTROL_FILE.items()}


def settings_for(server: Server, copy: Copy) -> dict[str, str]:
    """How to run a copy.

    With hot_standby, recovery would pause wherever the WAL raises a limit. The limits are those of
    the present data: they are written to the WAL, and larger ones would pause its standbys.
    """
    major, buffers = data_version(copy.data), _buffers_for(server, copy)
    two_segments = 2 * int(server.control(copy.data).get("Bytes per WAL segment", 0)) >> 20
    return {
        **(limits_of(server, server.data) or limits_of(server, copy.data)),
        "hot_standby": "off",
        "max_wal_senders": "0",
        "max_worker_processes": "0",
        "max_logical_replication_workers": "0",
        "max_replication_slots": "1000",  # also the limit for replication origins, before 18
        **({"max_active_replication_origins": "1000"} if major >= 18 else {}),  # noqa: PLR2004
        **({"archive_library": ""} if major >= 15 else {}),  # noqa: PLR2004
        **({"event_triggers": "off"} if major >= 17 else {}),  # noqa: PLR2004
        **({"synchronized_standby_slots": ""} if major >= 17 else {}),  # noqa: PLR2004
        # Replay meets the empty pages of those databases. `Replay` looks for such pages in others.
        **({"ignore_invalid_pages": "on"} if copy.left_out else {}),
        "shared_preload_libraries": ",".join(_preloaded(server, copy)),
        "shared_buffers": f"{buffers}MB",
        "maintenance_work_mem": f"{min(buffers // 2, 1024)}MB",  # for amcheck's Bloom filter
        # PostgreSQL's defaults; it does not start unless both hold two segments.
        "min_wal_size": f"{max(80, two_segments)}MB",
        "max_wal_size": f"{max(1024, two_segments)}MB",
        "huge_pages": "off",
        "dynamic_shared_memory_type": "mmap",  # in the data folder, not in /dev/shm
        "autovacuum": "off",
        "jit": "off",
        "archive_mode": "off",
        "synchronous_standby_names": "",
        "listen_addresses": "",
        "port": "5432",
        "ssl": "off",
        "logging_collector": "off",
        "log_destination": "stderr",
        "log_line_prefix": "",
        "lc_messages": "C",
    }


def _buffers_for(server: Server, copy: Copy) -> int:
    """MB of shared_buffers: a quarter of the available memory, or for a check an eighth."""
    share = available_memory() // (8 if server.max_wal_size else 4)
    return max(_LEAST_BUFFERS, min(share, sum(map(bytes_in, copy.folders))) >> 20)


def available_memory(root: str = "") -> int:
    """The bytes that new programs can get, within the limits of this one's cgroup (version 2)."""
    available = re.findall(r"MemAvailable: *(\d+)", read_text(f"{root}/proc/meminfo") or "")
    amounts = [int(available[0]) << 10 if available else 0]
    groups = re.findall(r"^0::(.*)", read_text(f"{root}/proc/self/cgroup") or "", re.MULTILINE)
    folder = f"{root}/sys/fs/cgroup"
    for name in "".join(groups).split("/"):
        folder += f"/{name}"
        if (limit := (read_text(f"{folder}/memory.max") or "").strip()).isdigit():
            stat = read_text(f"{folder}/memory.stat") or ""
            used = re.findall(r"^(?:anon|shmem) (\d+)", stat, re.MULTILINE)
            amounts.append(int(limit) - sum(map(int, used)))
    return min(amounts)


def _preloaded(server: Server, copy: Copy) -> list[str]:
    """The libraries of today and of the backup: event triggers and WAL records may need them."""
    options = read_text(f"{server.data}/postmaster.opts") or ""
    own = re.findall(r'"(?:--)?config[-_]file=([^"]+)"', options)
    today = [*(own or [f"{server.data}/postgresql.conf"]), f"{server.data}/postgresql.auto.conf"]
    then = [f"{copy.data}/postgresql.conf", f"{copy.root}/postgresql.auto.conf"]
    found: list[str] = []
    for file in (*today, *then):
        setting = r"^\s*shared_preload_libraries\s*=?\s*(?:'([^']*)'|(\w+))"
        for value in re.findall(setting, read_text(file) or "", re.IGNORECASE | re.MULTILINE)[-1:]:
            found += (name.strip() for name in "".join(value).split(","))
    return list(dict.fromkeys(filter(None, found)))


class HandStarted:
    """The server of a copy, or of `data` once that has taken its place; then it is not confined."""

    def __init__(
        self, server: Server, copy: Copy, settings: Mapping[str, str], data: str | None = None
    ) -> None:
        self.server, self.copy, self.settings = server, copy, dict(settings)
        self.data = data or copy.data
        self.watch = Watch(server, [] if data else copy.folders)
        self.process: Child | None = None

    def __enter__(self) -> HandStarted:  # noqa: PYI034 - Python 3.9 has no Self
        """Nothing runs before `start`."""
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        """End it at once if it still runs."""
        for sign in (signal.SIGQUIT, signal.SIGKILL):
            if self.process is not None and self.process.poll() is None:
                self.process.send_signal(sign)
                has_ended(self.process, 20)

    def start(self, **more: str) -> None:
        """Start it, without waiting."""
        root, confined = self.copy.root, self.data == self.copy.data
        rules = f'local all all trust\nhostssl all "{self.server.role}" all scram-sha-256\n'
        for name, text in (("hba", rules), ("ident", ""), ("conf", "")):
            write_durably(f"{root}/{name}", text)
        if confined:
            self.copy.check_links()
            os.chmod(f"{self.data}/pg_tblspc", 0o500)
        remove_path(f"{self.data}/postmaster.pid")
        remove_path(f"{root}/.s.PGSQL.{self.settings['port']}.lock")
        settings = {
            "config_file": f"{root}/conf",
            "hba_file": f"{root}/hba",
            "ident_file": f"{root}/ident",
            # A socket's path has 107 bytes at most.
            "unix_socket_directories": f'"{os.path.relpath(root, os.path.realpath(self.data))}"',
            **self.settings,
            **more,
        }
        words = [f"--{name}={value}" for name, value in settings.items()]
        with open(f"{root}/log", "wb") as log:
            self.process = start_program(
                [self.server.program("postgres"), "-D", self.data, *words],
                {name: one for name, one in os.environ.items() if not name.startswith("PG")},
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=partial(confine, signal.SIGQUIT, self.copy.folders if confined else ()),
            )

    def runs(self, seconds: float = 0) -> bool:
        """Whether it still runs after these seconds."""
        return self.process is not None and not has_ended(self.process, seconds)

    def is_ready(self) -> bool:
        """Whether it takes writes. Raises `Failure` with its words if it has ended."""
        if not self.runs():
            raise Failure(self.last_words(), kind="server")
        return read_postmaster(self.data).status == "ready"

    def open(self) -> None:
        """Start it on data that needs no recovery, and wait for it."""
        self.start()
        while not self.is_ready():
            self.runs(0.02)
            self.watch.look(lambda: "starting PostgreSQL", self.last_words)

    def stop(self) -> None:
        """Shut it down cleanly."""
        if self.process is not None:
            self.process.send_signal(signal.SIGINT)
            while self.runs(1):
                self.watch.look(lambda: "writing the data to disk", self.last_words)
        if not self.server.control(self.data).get("Database cluster state", "").startswith("shut"):
            raise Failure(f"PostgreSQL did not shut down cleanly: {self.last_words()}")

    def log(self) -> list[str]:
        """What it has logged since its start."""
        return (read_text(f"{self.copy.root}/log") or "").splitlines()

    def last_words(self) -> str:
        """Why it ended, or else what it logged last."""
        lines = self.log()
        fatal = [at for at, line in enumerate(lines) if line.startswith(("FATAL", "PANIC"))]
        if not fatal:
            return "; ".join(lines[-2:]) or "PostgreSQL logged nothing"
        first, *more = lines[fatal[0] : fatal[0] + 4]
        notes = (one for one in more if one.startswith(("DETAIL", "HINT", "CONTEXT")))
        return "; ".join((first, *notes))

    def client(
        self,
        words: Sequence[str],
        doing: str,
        *,
        database: str = "postgres",
        stdin: str = "",
        variables: Mapping[str, str] | None = None,
    ) -> Completed:
        """Run one of PostgreSQL's clients on it. `doing` is the progress that is shown.

        `variables` replace those of the superuser's session.
        """
        environment = self.server.environment()
        # As a replica it fires no triggers, but those that a table's owner has enabled for that.
        environment["PGOPTIONS"] += " -c session_replication_role=replica"
        environment["PGOPTIONS"] += " -c session_preload_libraries="
        environment |= {"PGHOST": "/proc/self/cwd", "PGPORT": self.settings["port"]}
        environment |= {"PGUSER": self.server.role, "PGDATABASE": database, **(variables or {})}
        environment.pop("PGCONNECT_TIMEOUT")
        words = [self.server.program(words[0]), *words[1:]]
        return self.watch.run(words, lambda: doing, environment, stdin=stdin, folder=self.copy.root)

    def sql(self, text: str, database: str = "postgres") -> str:
        """What psql prints for a script. Raises `Failure`."""
        words = ["psql", *PSQL_SCRIPT, "-v", "VERBOSITY=terse"]
        done = self.client(words, "reading the restored data", database=database, stdin=text)
        return checked(done)

    def column(self, query: str, database: str = "postgres") -> list[Any]:
        """The values of a query with one column."""
        return list(json.loads(self.sql(f"SELECT to_json(ARRAY({query}))", database)))

    def databases(self, condition: str = "true") -> list[str]:
        """Those that can be connected to. A limit of -2 marks one that was dropped in part."""
        usable = f"datallowconn AND datconnlimit <> -2 AND NOT {self._is_left_out} AND {condition}"
        return self.column(f"SELECT datname FROM pg_database WHERE {usable} ORDER BY 1")

    def left_out_databases(self) -> dict[int, str]:
        """The names of those that exist but are not whole, by OID."""
        query = "SELECT json_build_array(oid::int8, datname) FROM pg_database"
        query += f" WHERE datconnlimit <> -2 AND {self._is_left_out}"
        return dict(self.column(query)) if self.copy.left_out else {}

    @property
    def _is_left_out(self) -> str:
        return f"oid = ANY ('{{{','.join(map(str, self.copy.left_out))}}}')"

    def set_passwords(self) -> None:
        """Set today's passwords, if pgstead has left them: those of the backup may be older."""
        if text := read_text(self.server.note("passwords.sql")):
            self.sql(text)
            self.server.forget("passwords.sql")


def fetch_wal(
    server: Server, copy: Copy, name: str, path: str, progress: Callable[[], str]
) -> bool:
    """Fetch a file of the archive to a path below the copy's data. Whether the archive has it."""
    words = ["/bin/sh", server.script, "get", name, path]
    environment = {**copy.environment(server), "strict": "y" if server.stanza_of else "own"}
    environment["then_conf"] = server.then_conf
    done = Watch(server).run(words, progress, environment, folder=copy.data)
    if done.returncode not in (0, 1):
        raise Failure(f"{name} cannot be read from the WAL archive: {reason_of(done)}", kind="wal")
    return done.returncode == 0


class Replay:
    """Hands a copy's server the files of the archive that it asks for."""

    def __init__(self, postgres: HandStarted, wal: int = 0) -> None:
        self.postgres, self.copy, self.wal = postgres, postgres.copy, wal
        self.progress = with_time_left("replaying WAL", wal)
        self.served: Counter[str] = Counter()
        self.missed: Counter[str] = Counter()
        self.last_pages: dict[int, bytes] = {}
        self.segment_size = 0
        control = postgres.server.control(self.copy.data)
        self.first_timeline = int(control.get("Latest checkpoint's TimeLineID", 1))
        self.version = f"PG_{data_version(self.copy.data)}_{control.get('Catalog version number')}"

    def run(
        self,
        timeline: str,
        target: Mapping[str, str],
        *,
        promote: bool = True,
        before_queries: Callable[[], None] = lambda: None,
    ) -> None:
        """Replay up to the `target`, or all of the archive; then the server takes writes.

        Without `promote`, it is shut down at the end of the archive instead, and can go on later.
        """
        self._replay(timeline, target, promote=promote, before_queries=before_queries)
        while promote and (missing := self._missing_databases()):
            self.postgres.kill()
            restore_again(self.postgres.server, self.copy, self.wal, missing)
            self.served.clear()
            self.missed.clear()
            self._replay(timeline, target, promote=promote, before_queries=before_queries)

    def _missing_databases(self) -> list[int]:
        """Wanted ones that were renamed since the backup, or copied from one that was left out."""
        found, wanted = self.postgres.left_out_databases(), set(self.copy.only)
        return [oid for oid, name in found.items() if wanted & {oid, name}]

    def _check_pages(self) -> None:
        """Raise `Failure` where PostgreSQL would have ended without `ignore_invalid_pages`."""
        with open(f"{self.copy.root}/log", encoding="utf-8", errors="replace") as log:
            for line in log:
                found = _INVALID_PAGE.match(line)
                if found and int(found[1] or 0) not in self.copy.left_out:
                    words = line.removeprefix("WARNING:").strip()
                    raise Failure(f"the WAL refers to an invalid page: {words}", kind="server")

    def _replay(
        self,
        timeline: str,
        target: Mapping[str, str],
        *,
        promote: bool,
        before_queries: Callable[[], None],
    ) -> None:
        if timeline == "latest":
            timeline = str(newest_timelines(self.postgres.server)[0])
        if timeline.isdigit() and int(timeline) <= self.first_timeline:
            timeline = "current"  # it may have no history file
        for name in ("recovery.signal", "standby.signal"):
            remove_path(f"{self.copy.data}/{name}")
        write_durably(f"{self.copy.data}/{'recovery' if promote else 'standby'}.signal", "")
        settings = {
            **target,
            "recovery_target_timeline": timeline,
            "recovery_target_action": "promote",
            "restore_command": _FETCH,
            "wal_retrieve_retry_interval": "10ms",
        }
        try:
            while not self._ran(settings, promote=promote):
                self.served.clear()
                self.missed.clear()
        finally:
            self._drop_prefetched()
        self._check_pages()
        newest = max((name[8:] for name in self.served), default="")
        # Archived segments are whole: if replay ends inside one, PostgreSQL could not read on.
        if not target and not any(name[8:] > newest for name in self.missed):
            raise self._damaged(max(self.served, key=lambda name: name[8:], default="the WAL"))
        if promote:
            before_queries()
            self.copy.keep_tablespaces(self.postgres.column("SELECT oid::text FROM pg_tablespace"))
        elif self.postgres.server.control(self.copy.data)["Backup start location"] != "0/0":
            raise Failure(f"the WAL of the backup is not in the archive: {max(self.missed)}")

    def _ran(self, settings: Mapping[str, str], *, promote: bool) -> bool:
        """False if the server has ended for a setting, which was corrected."""
        with self._pipes() as (asked, answered):
            self.postgres.start(**settings)
            try:
                while not self.postgres.is_ready():
                    if select.select([asked], [], [], 0.02)[0]:
                        name, path = os.read(asked, 1024).decode().split()
                        os.write(answered, b"0\n" if self._serve(name, path) else b"1\n")
                        if not promote and self.missed[name] > 1:
                            # While the pipes are open: their end would fail its next question.
                            self.postgres.stop()
                            break
                    self.postgres.watch.look(self._progress, self.postgres.last_words)
            except Failure as error:
                if error.kind == "server" and self._corrected(error.message):
                    return False
                raise
        return True

    def _drop_prefetched(self) -> None:
        """The script fetches ahead, in the background. Without its folder, that ends."""
        for _ in range(10):
            with suppress(OSError):
                return remove_path(f"{self.copy.data}/base/pgsql_tmp/pgsql_tmp.wal")
        return None

    def _corrected(self, words: str) -> bool:
        """Leave out a library that is gone; make room for the transactions of an earlier limit.

        A kernel that does not overcommit may also refuse memory that is available.
        """
        settings = self.postgres.settings
        if (
            "could not map anonymous" in words
            and settings["shared_buffers"] != f"{_LEAST_BUFFERS}MB"
        ):
            settings["shared_buffers"] = f"{_LEAST_BUFFERS}MB"
            return True
        libraries = settings["shared_preload_libraries"].split(",")
        left = [one for one in libraries if 'access file "' + one.strip('"') + '"' not in words]
        settings["shared_preload_libraries"] = ",".join(left)
        if "maximum number of prepared transactions" in words:
            limit = int(self.postgres.server.control(self.copy.data)["max_prepared_xacts setting"])
            if limit > int(settings["max_prepared_transactions"]):
                settings["max_prepared_transactions"] = str(limit)
                return True
        return left != libraries

    @contextmanager
    def _pipes(self) -> Iterator[list[int]]:
        numbers: list[int] = []
        try:
            for name in ("asked", "answered"):
                remove_path(f"{self.copy.root}/{name}")
                os.mkfifo(f"{self.copy.root}/{name}")
                numbers.append(os.open(f"{self.copy.root}/{name}", os.O_RDWR))
            yield numbers
        finally:
            for number in numbers:
                os.close(number)

    def _progress(self) -> str:
        return self.progress(len(self.served) * self.segment_size)

    def _damaged(self, name: str) -> Failure:
        about = re.compile(r"record|invalid|unexpected|incorrect|out-of-sequence")
        said = "".join([one for one in self.postgres.log() if about.search(one)][-1:])
        return Failure(f"{name} in the WAL archive is damaged: {said}", kind="wal")

    def _serve(self, name: str, path: str) -> bool:
        found = fetch_wal(self.postgres.server, self.copy, name, path, self._progress)
        if WAL_FILE_NAME.fullmatch(name):
            (self.served if found else self.missed)[name] += 1
            if self.served[name] > _ASKED_IN_VAIN:
                raise self._damaged(name)
            if found:
                self._disarm(name, f"{self.copy.data}/{path}")
        return found

    def _disarm(self, name: str, file: str) -> None:
        """Turn each CREATE TABLESPACE of a segment into a no-op, and make its link instead.

        Also note the databases that the segment copies.
        """
        with open(file, "r+b") as opened:
            segment = opened.read()
            if len(segment) < 1 << 20:  # the smallest size of a segment
                raise Failure(
                    f"{name} in the WAL archive has only {len(segment)} bytes", kind="wal"
                )
            self.segment_size = len(segment)
            number = segment_begin(name, len(segment)) // len(segment)
            page_before = self.last_pages.get(number - 1, b"")
            records = tablespace_records(segment, page_before)
            self.last_pages = {number - 1: page_before}
            self.last_pages[number] = segment[-wal_page_size(segment) :]
            for record in records:
                if record.offset is not None:
                    word = segment[record.offset : record.offset + 8]
                    os.pwrite(opened.fileno(), flipped(word), record.offset)
                    self.copy.no_ops.setdefault(name[8:], {})[str(record.offset)] = word.hex()
                if record.oid is not None:
                    self.copy.add_tablespace(str(record.oid), record.location, self.version)
        if records:
            self.copy.save()
        for oid, template in copied_databases(segment, page_before) if self.copy.left_out else ():
            note_copied_database(self.postgres.server, self.copy, oid, template)


def put_back_records(copy: Copy) -> None:
    """Undo the no-ops in the WAL of a copy that was shut down.

    A new timeline begins with part of a replayed segment, which later recoveries read from there.
    """
    folder = copy.folder(PG_WAL)
    for name in names_in(folder):
        for offset, former in copy.no_ops.get(name[8:24], {}).items():
            with open(f"{folder}/{name}", "r+b") as file:
                if os.pread(file.fileno(), 8, int(offset)) == flipped(bytes.fromhex(former)):
                    os.pwrite(file.fileno(), bytes.fromhex(former), int(offset))
                    os.fsync(file.fileno())


def archiving_settings(server: Server) -> dict[str, str]:
    """For a server that archives. Not `always`, which would push what has just been restored."""
    script = shlex.quote(server.script).replace("%", "%%")
    return {"archive_mode": "on", "archive_command": f"/bin/sh {script} push %p"}
