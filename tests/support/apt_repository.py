"""A signed apt repository that stands in for PostgreSQL's, which the tests cannot reach."""

from __future__ import annotations

import hashlib
import shutil
import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from email.utils import formatdate
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from typing import Any

from pgstead.run import run

PATH = "/pub/repos/apt"
"""Where the repository is on its server, as on apt.postgresql.org."""

UNSTABLE = (
    *("postgresql-18", "postgresql-18-jit", "postgresql-18-pgvector", "postgresql-18-hypopg"),
    *("pgbackrest", "pgbouncer"),
)
"""What a stand-in with PostgreSQL 18 takes from Debian's unstable suite."""

WITHOUT_COLUMN_OPTIONS = "UPDATE pg_attribute SET attoptions = NULL WHERE attrelid >= 16384"
"""Debian's 17.12 gives each column the option pg_attver, which the stand-in's 18.6 refuses."""


@dataclass(frozen=True)
class Repository:
    """Its files are below `folder`, beside `key.asc` and `key.gpg`; `home` is GnuPG's."""

    folder: Path
    home: str

    @property
    def key(self) -> str:
        return (self.folder / "key.asc").read_text()

    @property
    def _top(self) -> Path:
        return self.folder / PATH.lstrip("/")

    def add(self, archives: Iterable[Path]) -> None:
        """Take these packages; `publish` lists them."""
        for archive in archives:
            shutil.copy(archive, self._top / "pool" / archive.name.replace("%", "-"))

    def add_empty(self, name: str, version: str, depends: str = "") -> None:
        """Take a package without files."""
        fields = {"Package": name, "Version": version, "Architecture": "all", "Depends": depends}
        fields |= {"Maintainer": "tests", "Description": "empty"}
        with TemporaryDirectory() as tree:
            Path(tree, "DEBIAN").mkdir()
            Path(tree, "DEBIAN").chmod(0o755)
            lines = (f"{key}: {value}\n" for key, value in fields.items() if value)
            Path(tree, "DEBIAN/control").write_text("".join(lines))
            run(["dpkg-deb", "--build", tree, str(self._top / "pool")])

    def publish(self, *suites: str) -> None:
        """List all of its packages in those suites, and sign that."""
        listed = "\n".join(map(_entry, sorted((self._top / "pool").iterdir()))).encode()
        architecture = run(["dpkg", "--print-architecture"]).stdout.strip()
        index = f"main/binary-{architecture}/Packages"
        for suite in suites:
            folder = self._top / "dists" / suite
            (folder / index).parent.mkdir(parents=True, exist_ok=True)
            (folder / index).write_bytes(listed)
            (folder / "Release").write_text(
                f"Origin: apt.postgresql.org\nSuite: {suite}\nCodename: {suite}\n"
                f"Date: {formatdate(usegmt=True)}\nArchitectures: {architecture}\n"
                f"Components: main\nSHA256:\n {_sha256(listed)} {len(listed)} {index}\n"
            )
            self.gpg("--output", f"{folder}/InRelease", "--clearsign", f"{folder}/Release")

    def gpg(self, *words: str) -> None:
        run(["gpg", "--homedir", self.home, "--batch", "--yes", "--passphrase=", *words])

    @contextmanager
    def served(
        self,
        address: str,
        port: int = 0,
        *,
        tls: ssl.SSLContext | None = None,
        authorization: str | None = None,
    ) -> Iterator[str]:
        """Its URL while it is served; with an `authorization`, only to who sends that header."""

        class Handler(SimpleHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def finish(self) -> None:
                """With OpenSSL, apt takes an end without TLS's own for an error."""
                super().finish()
                if isinstance(self.connection, ssl.SSLSocket):
                    with suppress(OSError):
                        self.connection.unwrap()

            def do_GET(self) -> None:
                del self.headers["If-Modified-Since"]  # whole seconds would hide a new list
                if self.headers["Authorization"] == authorization:
                    super().do_GET()
                else:
                    self.send_error(401)

            def log_message(self, *_: Any) -> None:
                pass

        handler = partial(Handler, directory=str(self.folder))
        with ThreadingHTTPServer((address, port), handler) as server:
            if tls is not None:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            thread = Thread(target=server.serve_forever, args=(0.05,))
            thread.start()
            try:
                yield f"{'https' if tls else 'http'}://{address}:{server.server_port}{PATH}"
            finally:
                server.shutdown()
                thread.join()


@contextmanager
def repository(folder: Path) -> Iterator[Repository]:
    """An empty repository with a new key."""
    (folder / PATH.lstrip("/") / "pool").mkdir(parents=True)
    with TemporaryDirectory(prefix="pgstead-") as home:  # short: it holds gpg-agent's socket
        made = Repository(folder, home)
        try:
            made.gpg("--quick-generate-key", "tests", "ed25519", "sign", "never")
            made.gpg("--output", f"{folder}/key.gpg", "--export")
            made.gpg("--output", f"{folder}/key.asc", "--armor", "--export")
            yield made
        finally:
            run(["gpgconf", "--homedir", home, "--kill", "gpg-agent"])


def _entry(archive: Path) -> str:
    content, fields = archive.read_bytes(), run(["dpkg-deb", "--field", str(archive)]).stdout
    place = f"Filename: pool/{archive.name}\nSize: {len(content)}\nSHA256: {_sha256(content)}\n"
    return f"{fields.rstrip()}\n{place}"


def _sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
