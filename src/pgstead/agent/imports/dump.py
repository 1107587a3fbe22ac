"""Dump and restore a database on the leader's machine, whose programs have the target's version.

Run as `dump.py VERB OPTIONS`; the options and the answer are JSON. Passwords are in the file
`passwords`, so connection strings can be arguments.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from pgstead.agent.common.process import become_user, run_program
from pgstead.agent.common.wait import attempts
from pgstead.agent.postgres.log_settings import SILENT
from pgstead.agent.postgres.pgoptions import pgoptions

JOBS = str(min(max(os.cpu_count() or 1, 2), 4))

MOST_ERRORS = 10

_STATEMENT = re.compile(r"\nCommand was: ((?:CREATE|ALTER|GRANT|REVOKE|COMMENT) [^(\n']*)")

_ENTRY = re.compile(r"^(\d+;) \d+ \d+ (?!MATERIALIZED VIEW DATA )(\w*)", re.MULTILINE)
"""In the list of a dump's contents. pgstead refreshes the views itself, with their settings."""


def _errors(program: str, output: str) -> list[str]:
    """The first line of each message, and its object. Further lines quote statements and rows."""
    messages = re.split(rf"^(?={program}: )", output, flags=re.MULTILINE)
    messages = [one for one in messages if one.startswith(program)]
    found = []
    for message in [one for one in messages if one.startswith(f"{program}: error")] or messages:
        line = message.splitlines()[0].replace("error: could not execute query: ERROR:  ", "")
        making = _STATEMENT.search(message)
        found.append(f"{line} (at {making[1].strip()})" if making else line)
    return found


class Dump:
    """The dump of one database, in a folder beside the data."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.options = options
        self.folder = Path(f"{options['data']}.import")
        self.is_rehearsal = bool(options.get("rehearsal"))

    def _run(self, program: str, *words: object, settings: str = "") -> str:
        done = run_program(
            [f"{self.options['programs']}/{program}", "--no-password", *map(str, words)],
            {
                "PGPASSFILE": self.options["passwords"],
                "PGOPTIONS": settings,
                "PGCONNECT_TIMEOUT": "10",
                "LC_ALL": "C",
            },
        )
        if done.returncode:
            errors = _errors(program, done.stderr)[: MOST_ERRORS if self.is_rehearsal else 1]
            sys.exit("\n".join(errors) or f"{program} ended with exit code {done.returncode}")
        return done.stdout

    def take_over(self) -> IO[str]:
        """End what an interrupted pgstead left running. The lock lasts while the file is open."""
        os.umask(0o077)
        with suppress(PermissionError):  # it leads its own session already
            os.setpgid(0, 0)
        file = Path(f"{self.folder}.lock").open("a+", encoding="ascii")  # noqa: SIM115
        for _ in attempts(30):
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                file.truncate(0)
                file.write(str(os.getpid()))
                file.flush()
                return file
            file.seek(0)
            with suppress(ValueError, ProcessLookupError):
                os.killpg(int(file.read()), signal.SIGKILL)
        sys.exit(f"an earlier dump still holds {self.folder}.lock")

    def look(self) -> dict[str, Any]:
        """Free bytes, and the identity of the server that this machine reaches as the source."""
        asked = "SELECT extract(epoch FROM pg_postmaster_start_time())::int8"
        started = self._run(
            "psql", "-XAtc", asked, "-d", self.options["source"], settings=pgoptions()
        )
        return {"free": shutil.disk_usage(self.options["data"]).free, "started": int(started)}

    def dump(self) -> None:
        """Dump the source as the snapshot sees it, and restore what precedes its first table."""
        skipped = (f"--exclude-table-data={one}" for one in self.options["skipped"].split())
        with self.take_over():
            shutil.rmtree(self.folder, ignore_errors=True)
            self._run(
                "pg_dump",
                *("--format=directory", "--compress=1", "--no-sync", "--no-subscriptions"),
                *("--jobs", JOBS, "--file", self.folder, "--lock-wait-timeout=120s"),
                *("--snapshot", self.options["snapshot"], "-d", self.options["source"]),
                *(["--schema-only"] if self.is_rehearsal else skipped),
                f"--encoding={self.options['encoding']}",
                settings="-c lc_monetary=C -c role=none",
            )
            if self.options["schemas"]:
                self._set_search_path(f"pg_catalog,{self.options['schemas']}")
            self._restore_definitions(first=True)

    def _set_search_path(self, path: str) -> None:
        """pg_restore has no option for it: it runs a statement of the dump's table of contents.

        There a text follows a sign and its length (WriteStr in pg_backup_archiver.c).
        """

        def entry(value: str) -> bytes:
            text = f"SELECT pg_catalog.set_config('search_path', '{value}', false);\n".encode()
            return b"\0" + len(text).to_bytes(4, "little") + text

        contents = self.folder / "toc.dat"
        contents.write_bytes(contents.read_bytes().replace(entry(""), entry(path), 1))

    def define(self) -> None:
        """Restore the empty tables. Their columns may call functions that need a search path."""
        with self.take_over():
            self._restore_definitions(first=False)

    def _restore_definitions(self, *, first: bool) -> None:
        entries = self._entries("pre-data")
        table = [*(kind for _, kind in entries), "TABLE"].index("TABLE")
        chosen = self._choosing(entries[:table] if first else entries[table:])
        # User mappings of foreign servers have passwords.
        silent = "".join(f" -c {name}={value}" for name, value in SILENT.items())
        self._restore(chosen, settings=silent)

    def _entries(self, section: str) -> list[tuple[str, str]]:
        """The number and the kind of each, in the order of a restore."""
        return _ENTRY.findall(self._run("pg_restore", "-l", f"--section={section}", self.folder))

    def _choosing(self, entries: list[tuple[str, str]]) -> str:
        """The option with which pg_restore takes only these.

        It must not be combined with --section: the list reorders the entries, and a grant or a
        comment counts to the section of the entry before it.
        """
        file = self.folder / "entries"
        file.write_text("".join(f"{number}\n" for number, _ in entries), "ascii")
        return f"--use-list={file}"

    def load(self) -> None:
        """Restore the rows."""
        with self.take_over():
            self._restore("--section=data", "--jobs", JOBS)

    def index(self) -> None:
        """Restore indexes and constraints, and remove the dump."""
        with self.take_over():
            self._restore(self._choosing(self._entries("post-data")), "--jobs", JOBS)
            shutil.rmtree(self.folder)

    def _restore(self, *words: str, settings: str = "") -> None:
        # The last commit, which is pgstead's, waits for the standby. Event triggers stay quiet.
        self._run(
            "pg_restore",
            *(*words, "--no-tablespaces", "-d", self.options["target"]),
            *([] if self.is_rehearsal else ["--exit-on-error"]),
            self.folder,
            settings="-c lc_monetary=C -c synchronous_commit=local -c temp_file_limit=-1"
            f" -c session_replication_role=replica{settings}",
        )

    def clean(self) -> None:
        """Remove the dump and the files beside it."""
        with self.take_over():
            shutil.rmtree(self.folder, ignore_errors=True)
            for file in self.folder.parent.glob(f"{self.folder.name}.*"):
                file.unlink()


def main(verb: str, text: str) -> None:
    """Act as the user postgres, whom PostgreSQL's socket trusts."""
    options = json.loads(text)
    become_user("postgres")
    os.chdir("/")
    try:
        json.dump(getattr(Dump(options), verb)() or {}, sys.stdout)
    finally:
        with suppress(KeyError, FileNotFoundError):
            os.unlink(options["passwords"])


if __name__ == "__main__":
    main(*sys.argv[1:])
