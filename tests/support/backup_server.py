"""One PostgreSQL with backups and without a stack: for quick tests of the machine's side."""

from __future__ import annotations

import atexit
import os
import pwd
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import psutil
import psycopg
from psycopg.conninfo import make_conninfo

from pgstead.clusters.backups import calls
from pgstead.machine import File, replace_tokens
from pgstead.modules.backups import pgbackrest
from pgstead.modules.base import Backups, Context, Facts
from pgstead.reach.base import Finished
from pgstead.spec.backup import Backup
from pgstead.waiting import wait
from support.agent_package import install_package
from support.materials import FakeMaterials

USER = "postgres" if os.geteuid() == 0 else pwd.getpwuid(os.geteuid()).pw_name
DATA = "/var/lib/postgresql/data"


def installed_programs() -> Path:
    """The folder of the distribution's PostgreSQL, which its pgBackRest knows."""
    return max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent


@dataclass
class BackupServer:
    """A machine in a folder. It is its own platform and reach, for `clusters.backups.calls`."""

    root: Path
    repository: Path
    programs: Path
    pgbackrest: Path | None = None
    kind = "local"
    has_servers = True

    def place(self, name: str) -> Path:
        """Where a path of the machine is."""
        return self.root / name.lstrip("/")

    @property
    def data(self) -> Path:
        return self.place(DATA)

    @property
    def notes(self) -> Path:
        return self.place(pgbackrest.NOTES)

    def uri(self, database: str = "postgres") -> str:
        return make_conninfo(host=str(self.place("/run")), user="postgres", dbname=database)

    def sql(self, text: str, database: str = "postgres") -> Any:
        """The first value of a statement's result, if it has one."""
        with psycopg.connect(self.uri(database), autocommit=True) as session:
            cursor = session.execute(text.encode())
            row = cursor.fetchone() if cursor.description else None
            return row[0] if row else None

    def folder(self, name: str) -> Path:
        """A new folder of the machine that belongs to the server."""
        return _own(self.place(name))

    def ask(self, verb: str, **request: Any) -> Any:
        """The answer of the backup program. Raises `calls.Failed`."""
        return calls.ask(self, "server", verb, **request)

    def install(self, **backup: Any) -> None:
        """Write the machine's files; `backup` is that section of a stack file."""
        settings = Backup.model_validate(backup)
        place = f"{settings.repository.path}/stack" if backup.get("repository") else self.repository
        second = f"{settings.second.repository.path}/stack" if settings.second else ""
        backups = Backups(settings, str(place), second_place=second)
        context = Context(Facts("local", {}), FakeMaterials(), backups=backups)
        server = pgbackrest.Server("main", DATA, "/run", "postgres", "unused", "/etc/tls")
        software = pgbackrest.backup_software(context, server, install=False)
        for one in software.directories:
            self.folder(one.path)
        for file in software.files:
            self.push(file)

    def start(self) -> None:
        self.pg("pg_ctl", "-D", self.data, "-l", self.place("/run/log"), "-w", "start")

    def stop(self, mode: str = "fast") -> None:
        self.pg("pg_ctl", "-D", self.data, "-m", mode, "stop")

    def processes(self) -> list[str]:
        """The command lines that name one of this machine's files."""
        lines = (" ".join(one.info["cmdline"] or ()) for one in psutil.process_iter(["cmdline"]))
        return [one for one in lines if f"{self.root}/" in one]

    def log(self) -> str:
        return self.place("/run/log").read_text(errors="replace")

    def pg(self, program: str, *words: object) -> str:
        """Run one of PostgreSQL's programs as the server's user."""
        done = self.as_server(str(self.programs / program), *map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def as_server(self, *words: str) -> subprocess.CompletedProcess[str]:
        user = {"user": USER, "group": USER, "extra_groups": []} if os.geteuid() == 0 else {}
        return subprocess.run(words, capture_output=True, text=True, check=False, cwd="/", **user)

    def reach(self, machine: str) -> BackupServer:
        return self

    def push(self, file: File) -> None:
        place = self.place(file.path)
        if file.package:
            install_package(place, file.content)
            return
        place.write_text(self.resolved(file.content))
        place.chmod(file.mode)
        shutil.chown(place, USER)

    def run(self, argv: Any, *, timeout: float = 60.0) -> Finished:
        words = [self.resolved(one) for one in argv]
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=timeout)
        return Finished(done.returncode, done.stdout, done.stderr)

    def read(self, path: str) -> str | None:
        try:
            return self.place(path).read_text()
        except FileNotFoundError:
            return None

    def resolved(self, text: str) -> str:
        """The text with this machine's paths in place of tokens."""

        def place(kind: str, name: str) -> str:
            if kind == "path":
                return str(self.place(name))
            if (kind, name) == ("bin", "pgbackrest") and self.pgbackrest:
                return str(self.pgbackrest)
            if kind == "bin":
                return "/usr/bin/python3" if name == "python3" else shutil.which(name) or name
            return str(self.programs) if name.startswith("postgresql") else "/usr/bin"

        return replace_tokens(text, place)


def _own(folder: Path) -> Path:
    for one in reversed((folder, *folder.parents)):
        if not one.exists():
            one.mkdir(mode=0o700)
            shutil.chown(one, USER)
    return folder


_NEW_DATA: dict[tuple[Path, str], Path] = {}
"""What initdb has made, by programs and server name: each name has a system identifier."""


def _initialize(server: BackupServer) -> None:
    key = (server.programs, server.root.name)
    if key not in _NEW_DATA:
        folder = Path(mkdtemp(prefix="pgstead-"))
        atexit.register(shutil.rmtree, folder)
        shutil.chown(folder, USER)
        server.pg("initdb", "-D", folder, "-U", "postgres", "-kN", "-Atrust", "-EUTF8")
        _NEW_DATA[key] = folder
    subprocess.run(["cp", "-a", f"{_NEW_DATA[key]}/.", server.folder(DATA)], check=True)


@contextmanager
def backup_server(
    folder: Path,
    name: str = "server",
    *,
    parameters: Mapping[str, object] | None = None,
    programs: Path | None = None,
    backrest: Path | None = None,
    segment_mb: int | None = None,
    **backup: Any,
) -> Iterator[BackupServer]:
    """A running server that archives. `folder` must be open to all users, as `open_folder` is.

    Servers in one folder share a repository. `backup` is that section of a stack file.
    """
    folders = _own(folder / name), _own(folder / "repository")
    server = BackupServer(*folders, programs or installed_programs(), backrest)
    server.install(**backup)
    server.folder("/run")
    _initialize(server)
    if segment_mb:
        server.pg("pg_resetwal", f"--wal-segsize={segment_mb}", server.data)
    settings = {
        **pgbackrest.ARCHIVING,
        "archive_command": server.resolved(pgbackrest.archive_command()),
        "restore_command": server.resolved(pgbackrest.restore_command()),
        "listen_addresses": "",
        "unix_socket_directories": server.place("/run"),
        "shared_buffers": "16MB",
        "fsync": "off",
        **(parameters or {}),
    }
    with (server.data / "postgresql.conf").open("a") as file:
        for key, value in settings.items():
            file.write(f"{key} = '" + str(value).replace("'", "''") + "'\n")
    server.start()
    try:
        yield server
    finally:
        server.as_server(str(server.programs / "pg_ctl"), "-D", str(server.data), "-mi", "stop")
        wait(lambda: not server.processes(), deadline=60, what="the server's processes to end")


@contextmanager
def held_archiver(server: BackupServer) -> Iterator[None]:
    postmaster = psutil.Process(int((server.data / "postmaster.pid").read_text().split()[0]))
    (archiver,) = (one for one in postmaster.children() if "archiver" in " ".join(one.cmdline()))
    archiver.suspend()
    try:
        yield
    finally:
        if archiver.is_running():
            archiver.resume()
