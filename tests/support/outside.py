"""A user's own server, as Debian lays it out.

Its settings are outside the data, `postgres` has no password, and there are no checksums.
"""

from __future__ import annotations

import secrets
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg

from pgstead.caches import cache_folder
from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.platforms.local.account import service_account
from pgstead.platforms.local.binaries import Binaries

HOST = "127.0.0.1"


@dataclass(frozen=True)
class Outside:
    """`admin` is a superuser's login over TCP, with that `password`."""

    folder: Path
    port: int
    password: str = field(default_factory=lambda: secrets.token_hex(8))
    programs: Path | None = None
    """The folder of another version's programs."""

    @property
    def url(self) -> str:
        return f"postgresql://admin:{self.password}@{HOST}:{self.port}/postgres"

    @property
    def authority(self) -> Path:
        return self.folder / "ca.crt"

    def sql(self, *statements: str, database: str = "postgres") -> list[tuple[Any, ...]]:
        """Run them as `postgres`; gives the rows of the last."""
        place = {"host": str(self.folder), "port": self.port, "dbname": database}
        with psycopg.connect(psycopg.conninfo.make_conninfo("user=postgres", **place)) as session:
            session.autocommit = True
            last = [session.execute(one.encode()) for one in statements][-1]
            return last.fetchall() if last.description else []

    def start(self) -> None:
        self.control("start", "-o", f"-c config_file={self.folder}/postgresql.conf", "-l", "log")

    def stop(self) -> None:
        if (self.folder / "data/postmaster.pid").exists():
            self.control("stop", "-m", "fast")

    def control(self, *words: str) -> None:
        self.program("pg_ctl", "-D", "data", *words)

    def program(self, name: str, *words: str) -> None:
        user = service_account(None).user
        programs = self.programs or Binaries({}, cache_folder(), user).folder("postgresql")
        command = [programs / name, *words]
        subprocess.run(command, cwd=self.folder, user=user, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def outside_server(
    folder: Path, programs: Path | None = None, /, **parameters: object
) -> Iterator[Outside]:
    """A server that runs in that empty folder, with TLS from an authority of its own."""
    with socket.socket() as free:
        free.bind((HOST, 0))
        server = Outside(folder, free.getsockname()[1], programs=programs)
    request = CertificateRequest("outside", "theirs", "outside", "theirs", addresses=(HOST,))
    pair = issue(request, make_authority("theirs", "theirs"), now=datetime.now(UTC))
    settings = {
        "data_directory": folder / "data",
        "hba_file": folder / "pg_hba.conf",
        "ident_file": folder / "pg_ident.conf",
        "unix_socket_directories": folder,
        "listen_addresses": HOST,
        "port": server.port,
        "ssl": "on",
        "ssl_cert_file": folder / "server.crt",
        "ssl_key_file": folder / "server.key",
        "wal_level": "logical",
        "fsync": "off",
        **parameters,
    }
    files = {
        "ca.crt": pair.ca,
        "server.crt": pair.certificate,
        "server.key": pair.key,
        "postgresql.conf": "".join(f"{name} = '{value}'\n" for name, value in settings.items()),
        "pg_hba.conf": "local all all trust\nhost all,replication all 127.0.0.0/8 md5\n",
        "pg_ident.conf": "",
    }
    folder.chmod(0o755)
    if user := service_account(None).user:
        subprocess.run(["chown", user, folder], check=True)
    with service_account(None).acting():
        for name, text in files.items():
            (folder / name).touch(0o600)
            (folder / name).write_text(text)
    server.program(
        "initdb", "--no-sync", "--locale=C.UTF-8", "-U", "postgres", "-A", "trust", "data"
    )
    for name in ("postgresql.conf", "pg_hba.conf", "pg_ident.conf"):
        (folder / "data" / name).unlink()
    server.start()
    try:
        server.sql(f"CREATE ROLE admin LOGIN SUPERUSER PASSWORD '{server.password}'")
        yield server
    finally:
        server.stop()


@contextmanager
def debian_style(programs: Path | None = None, /, **parameters: object) -> Iterator[Outside]:
    """Such a server in a temporary folder."""
    with (
        TemporaryDirectory(prefix="pgstead-") as folder,
        outside_server(Path(folder), programs, **parameters) as server,
    ):
        yield server
