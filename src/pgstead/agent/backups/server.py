"""This machine's PostgreSQL and its pgBackRest, as every verb of the backup program uses them."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from pgstead.agent.backups.repository_names import FIRST, REPOSITORY_VARIABLE
from pgstead.agent.common.files import read_text, remove_file, write_durably
from pgstead.agent.common.pgdata import data_version, parse_controldata
from pgstead.agent.common.process import TIMED_OUT, Completed, reason_of, run_program
from pgstead.agent.common.sql import PSQL_SCRIPT
from pgstead.agent.postgres.pgoptions import UNCONVERTED, pgoptions

_NOTES_OF_THE_MACHINE = (
    *("stanza", "disks", "copying", "checking", "restoring", "preview", "passwords.sql"),
    *("source", "state", "job-", "masks.json"),
)
"""How the names begin of notes that are about no repository. Each repository has all others."""


class Failure(Exception):
    """What cannot be done, in words for the user. `kind` is a word for programs."""

    def __init__(self, message: str, *, hint: str | None = None, kind: str = "") -> None:
        super().__init__(message)
        self.message, self.hint, self.kind = message, hint, kind


class Ended(BaseException):
    """Raised wherever the program is when it is told to stop, so that it cleans up."""


@dataclass(frozen=True)
class Server:
    """A PostgreSQL server with backups: the content of the settings file.

    `place` is the stack's folder in the repository, and `cluster` this server's below it. `kind` is
    `folder`, `s3` or `sftp`. `full`, `incremental` and `verify` are seconds; 0 is never. `queue` is
    in MiB. A new field needs a default: the file on a machine may be older than the program.
    `at` and `zone` are the fields of `TimeOfDay`, if backups have one. They have block increments
    from the major version `blocks_from` of PostgreSQL on; 0 is never.
    `api` is Patroni's URL, authority, certificate and key, in a cluster that has a second site.
    `pause` are the seconds between two looks of the schedule.
    `stanza_of` is set to read another cluster's backups, `job` while pgstead shows the progress.
    If `conf` is a former repository's, `then_conf` is that of the one with the WAL that follows.

    It has one `repository`. Where the stack has two, `other` has the fields that differ for the
    other one, and a restore that reads both has the other one's configuration as `then_conf`.
    """

    data: str
    sockets: str
    programs: str
    pgbackrest: str
    conf: str
    notes: str
    script: str
    role: str
    pgpass: str
    tls: str
    kind: str = "folder"
    place: str = ""
    cluster: str = ""
    queue: int = 4096
    full: int = 0
    incremental: int = 0
    verify: int = 0
    processes: int = 0
    api: Sequence[str] = ()
    pause: float = 30
    stanza_of: str = ""
    then_conf: str = ""
    job: str = ""
    patience: float = 600.0
    """Seconds without progress after which a restore or a recovery is given up."""
    max_wal_size: int = 0
    """The running server's, in bytes. A copy for a check or an undo leaves that much room."""
    repository: str = FIRST
    other: Mapping[str, Any] = field(default_factory=dict)
    at: int | None = None
    zone: str = ""
    blocks_from: int = 0
    port: int = 5432

    def repositories(self) -> list[Server]:
        """This server with each of the stack's repositories, the first one first."""
        if not self.other:
            return [self]
        own = {name: getattr(self, name) for name in self.other}
        both = (self, replace(self, **self.other, other=own))
        return sorted(both, key=lambda server: server.repository != FIRST)

    def with_repository(self, name: str) -> Server:
        for server in self.repositories():
            if server.repository == name:
                return server
        raise Failure(f"the {name} repository is not set up here", hint="run `pgstead up`")

    def program(self, name: str) -> str:
        """The path of one of PostgreSQL's programs."""
        return f"{self.programs}/{name}"

    def environment(self) -> dict[str, str]:
        """What psql and pgBackRest need to find the server and to log in."""
        return {
            **os.environ,
            "LC_ALL": "C",
            "PGCONNECT_TIMEOUT": "5",
            "PGPASSFILE": self.pgpass,
            "PGPORT": str(self.port),
            "PGOPTIONS": pgoptions(data_version(self.data), client_encoding=UNCONVERTED),
            "PGBACKREST_PG1_PATH": self.data,
            "PGBACKREST_PG1_SOCKET_PATH": self.sockets,
            "PGBACKREST_PG1_PORT": str(self.port),
            "PGBACKREST_PG1_USER": self.role,
            REPOSITORY_VARIABLE: self.repository,
        }

    def control(self, folder: str | None = None) -> dict[str, str]:
        """What pg_controldata says of the data, or of another folder; empty without data."""
        words = [self.program("pg_controldata"), folder or self.data]
        return parse_controldata(run_tool(words, {**os.environ, "LC_ALL": "C"}).stdout)

    def stanza(self) -> str:
        """The cluster's name in the repository: its system identifier.

        So a cluster that is recreated never meets the backups of the former one. While a restore
        has no data yet, it is the last one's.
        """
        if self.stanza_of:
            return self.stanza_of
        noted = (read_text(self.note("stanza")) or "").strip()
        with suppress(OSError), open(f"{self.data}/global/pg_control", "rb") as file:
            # The first field of ControlFileData in every version, which pg_controldata prints.
            found = str(int.from_bytes(file.read(8), "little"))
            if found not in ("0", noted):
                with suppress(OSError):
                    write_durably(self.note("stanza"), f"{found}\n")
                return found
        return noted

    def backrest_words(self, *words: str) -> list[str]:
        """The command line of pgBackRest for this cluster."""
        copies = {"backup", "restore"} & set(words)
        if copies and not any(one.startswith("--process-max") for one in words):
            words = (f"--process-max={self.workers(alone='restore' in copies)}", *words)
        return [self.pgbackrest, f"--config={self.conf}", f"--stanza={self.stanza()}", *words]

    def workers(self, *, alone: bool) -> int:
        """How many processes copy. Unless `alone`, half of a large machine is left to queries."""
        cores = len(os.sched_getaffinity(0))
        least = 2 if self.kind == "folder" else 4  # they also wait for the network
        return self.processes or min(
            32, max(least, cores if alone else max(cores // 2, min(cores, 4)))
        )

    def backrest(self, *words: str, seconds: float | None = None) -> str:
        """What pgBackRest prints. Raises `Failure` with its words; `kind` is its exit code."""
        done = run_tool(self.backrest_words(*words), self.environment(), seconds)
        if done.returncode == TIMED_OUT and seconds is not None:
            self.touch("hangs")
            raise Failure(f"the repository did not answer within {seconds:g} s", kind="hangs")
        return checked(done, kind=str(done.returncode))

    def sql(self, text: str, *, database: str = "postgres", seconds: float = 60.0) -> str:
        """What psql prints for a script, unaligned."""
        words = [self.program("psql"), *PSQL_SCRIPT, "-U", self.role]
        # As an argument, a database's name with `=` would be taken for a connection string.
        where = {"PGHOST": self.sockets, "PGDATABASE": database}
        done = run_tool(words, {**self.environment(), **where}, seconds, text)
        return checked(done, kind="sql").rstrip("\n")

    def rows(self, query: str, **where: Any) -> list[dict[str, Any]]:
        """The rows of one query; `where` is as for `sql`."""
        said = self.sql(f"SELECT json_agg(found) FROM ({query}) AS found", **where)
        return list(json.loads(said or "[]"))

    def note(self, name: str) -> str:
        """The path of a file in which this machine remembers something."""
        if self.repository == FIRST or name.startswith(_NOTES_OF_THE_MACHINE):
            return f"{self.notes}/{name}"
        return f"{self.notes}/{self.repository}/{name}"

    def touch(self, name: str) -> None:
        """Create an empty note, or set its time; not on a full disk."""
        with suppress(OSError), open(self.note(name), "a", encoding="utf-8"):
            os.utime(self.note(name))

    def age(self, name: str) -> float | None:
        """Seconds since a note was written; None if there is none."""
        with suppress(OSError):
            return time.time() - os.stat(self.note(name)).st_mtime
        return None

    def forget(self, *names: str) -> None:
        """Remove notes."""
        for name in names:
            remove_file(self.note(name))

    def report(self, progress: str, **more: Any) -> None:
        """Tell pgstead how far the work is, in words that fit after a colon, and maybe more."""
        if self.job:
            with suppress(OSError):
                said = {"pid": os.getpid(), "progress": progress, **more}
                write_durably(self.note(f"job-{self.job}"), json.dumps(said), sync=False)


def checked(done: Completed, kind: str = "") -> str:
    """What a program has printed. Raises `Failure` with its words if it has failed."""
    if done.returncode != 0:
        raise Failure(reason_of(done), kind=kind)
    return done.stdout


def run_tool(
    argv: Sequence[str],
    environment: Mapping[str, str] | None = None,
    seconds: float | None = None,
    stdin: str = "",
) -> Completed:
    """`run_program` for names in any encoding. Raises `Failure` if it cannot be started."""
    try:
        return run_program(
            argv, environment, seconds, stdin, errors="surrogateescape", start_new_session=True
        )
    except OSError as error:
        raise Failure(f"cannot start {argv[0]}: {error.strerror}") from None
