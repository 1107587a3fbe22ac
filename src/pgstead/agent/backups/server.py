"""This machine's PostgreSQL and its pgBackRest, as every verb of the backup program uses them."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pgstead.agent.postgres.pgoptions import UNCONVERTED, pgoptions

TIMED_OUT = 124
"""The exit code that `run_program` gives for a program that it had to end, as timeout(1) does."""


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
    `api` is Patroni's URL, authority, certificate and key, in a cluster that has a second site.
    `pause` are the seconds between two looks of the schedule.
    `stanza_of` is set to read another cluster's backups, `job` while pgstead shows the progress.
    If `conf` is a former repository's, `then_conf` is that of the one with the WAL that follows.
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

    def program(self, name: str) -> str:
        """The path of one of PostgreSQL's programs."""
        return f"{self.programs}/{name}"

    def major(self) -> int:
        """The major version of the data; 0 without data."""
        return int(read_text(f"{self.data}/PG_VERSION") or 0)

    def environment(self) -> dict[str, str]:
        """What psql and pgBackRest need to find the server and to log in."""
        return {
            **os.environ,
            "LC_ALL": "C",
            "PGCONNECT_TIMEOUT": "5",
            "PGPASSFILE": self.pgpass,
            "PGOPTIONS": pgoptions(self.major(), client_encoding=UNCONVERTED),
            "PGBACKREST_PG1_PATH": self.data,
            "PGBACKREST_PG1_SOCKET_PATH": self.sockets,
            "PGBACKREST_PG1_USER": self.role,
        }

    def control(self, folder: str | None = None) -> dict[str, str]:
        """What pg_controldata says of the data, or of another folder; empty without data."""
        words = [self.program("pg_controldata"), folder or self.data]
        said = run_program(words, {**os.environ, "LC_ALL": "C"}).stdout
        lines = (line.partition(":") for line in said.splitlines())
        return {name: value.strip() for name, _, value in lines if value}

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
                    write_text(self.note("stanza"), f"{found}\n")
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

    def backrest(self, *words: str, seconds: float | None = None, stdin: str = "") -> str:
        """What pgBackRest prints. Raises `Failure` with its words; `kind` is its exit code."""
        done = run_program(self.backrest_words(*words), self.environment(), seconds, stdin)
        if done.returncode == TIMED_OUT and seconds is not None:
            self.touch("hangs")
            raise Failure(f"the repository did not answer within {seconds:g} s", kind="hangs")
        if done.returncode != 0:
            raise Failure(reason_of(done), kind=str(done.returncode))
        return done.stdout

    def sql(
        self,
        text: str,
        *,
        database: str = "postgres",
        sockets: str | None = None,
        port: int | None = None,
        seconds: float | None = 60.0,
    ) -> str:
        """What psql prints for a script, unaligned. `sockets` and `port` name another server."""
        words = [self.program("psql"), "-XqAtw", "-v", "ON_ERROR_STOP=1", "-U", self.role]
        # As an argument, a database's name with `=` would be taken for a connection string.
        where = {"PGHOST": sockets or self.sockets, "PGDATABASE": database}
        where |= {"PGPORT": str(port)} if port else {}
        done = run_program(words, {**self.environment(), **where}, seconds, text)
        if done.returncode != 0:
            raise Failure(reason_of(done), kind="sql")
        return done.stdout.rstrip("\n")

    def rows(self, query: str, **where: Any) -> list[dict[str, Any]]:
        """The rows of one query; `where` is as for `sql`."""
        said = self.sql(f"SELECT json_agg(found) FROM ({query}) AS found", **where)
        return list(json.loads(said or "[]"))

    def note(self, name: str) -> str:
        """The path of a file in which this machine remembers something."""
        return f"{self.notes}/{name}"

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
            with suppress(FileNotFoundError):
                os.unlink(self.note(name))

    def report(self, progress: str, **more: Any) -> None:
        """Tell pgstead how far the work is, in words that fit after a colon, and maybe more."""
        if self.job:
            with suppress(OSError):
                said = {"pid": os.getpid(), "progress": progress, **more}
                write_text(self.note(f"job-{self.job}"), json.dumps(said))


def read_text(path: str) -> str | None:
    """The text of a file; None if it cannot be read."""
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
    return None


def write_text(path: str, text: str) -> None:
    """Write a file whole or not at all."""
    with open(f"{path}.{os.getpid()}", "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(text)
    os.replace(file.name, path)


def run_program(
    words: Sequence[str],
    environment: Mapping[str, str] | None = None,
    seconds: float | None = None,
    stdin: str = "",
) -> subprocess.CompletedProcess[str]:
    """Run a program to its end. It and its children end after `seconds`, or with this program."""
    try:
        process = subprocess.Popen(
            words,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="surrogateescape",
            start_new_session=True,
        )
    except OSError as error:
        raise Failure(f"cannot start {words[0]}: {error.strerror}") from None
    try:
        said, complained = process.communicate(stdin, seconds)
    except subprocess.TimeoutExpired:
        late = f"{os.path.basename(words[0])} did not end within {seconds:g} s"
        return subprocess.CompletedProcess(words, TIMED_OUT, "", late)
    finally:
        end_process(process)
    return subprocess.CompletedProcess(words, process.returncode, said, complained)


def end_process(process: subprocess.Popen[Any], seconds: float = 2.0) -> None:
    """End a child that leads a session, with its own children, unless it has ended."""
    for sign in (signal.SIGTERM, signal.SIGKILL):
        if process.poll() is None:
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(process.pid, sign)
                process.wait(seconds)
    for pipe in (process.stdin, process.stdout, process.stderr):
        if pipe is not None:
            with suppress(OSError):
                pipe.close()


def reason_of(done: subprocess.CompletedProcess[str]) -> str:
    """Why a program failed, in one line of its own words."""
    lines = [line.strip() for line in (done.stderr or done.stdout).splitlines() if line.strip()]
    # pgBackRest's error may be followed by many hints.
    errors = [line for line in lines[:-3] if "ERROR: " in line]
    return "; ".join((*errors[-1:], *lines[-3:])) or f"exit code {done.returncode}"
