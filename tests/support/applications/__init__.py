"""Applications with real drivers, each made of its code in docs/connecting.md and examples/retry.

An application reads one statement from each line, and answers `ok VALUE` or `error REASON`. It
keeps its connection between statements, and connects again after an error. The line
`once KEY STATEMENT` is one attempt of the documented retry.
"""

from __future__ import annotations

import os
import re
import select
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from pgstead.waiting import wait
from support.stack import Stack

HERE = Path(__file__).parent
MANUAL = HERE.parents[2] / "docs/connecting.md"
RETRIES = HERE.parents[2] / "examples/retry"
JAR = Path("/usr/share/java/postgresql.jar")
OLD_MODULES, MODULES = (
    Path(sys.prefix, "node-pg", one, "node_modules") for one in ("8.8.0", "8.23.1")
)

HEADINGS = {
    "libpq": "psycopg",
    "sqlalchemy": "SQLAlchemy",
    "django": "Django",
    "asyncpg": "asyncpg",
    "node": "node's pg",
    "jdbc": "JDBC",
}
"""The heading of each driver's snippet, by the word after `--for`."""

RETRY_FILES = {
    "sqlalchemy": "with_sqlalchemy.py",
    "django": "with_django.py",
    "asyncpg": "with_asyncpg.py",
    "node": "with_pg.js",
    "jdbc": "with_jdbc.java",
}
"""psycopg's retry is on the page itself."""

DRIVERS = tuple(HEADINGS)
OF_SEVERAL_HOSTS = tuple(driver for driver in DRIVERS if driver != "node")

PATIENCE = 120.0
"""Seconds for an answer. A client that hangs on a dead host would take 15 minutes."""


@dataclass(frozen=True)
class Application:
    driver: str
    process: subprocess.Popen[str]

    def send(self, statement: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{statement}\n")
        self.process.stdin.flush()

    def answer(self) -> str:
        assert self.process.stdout
        assert select.select([self.process.stdout], [], [], PATIENCE)[0], f"{self.driver} hangs"
        return self.process.stdout.readline().rstrip("\n") or pytest.fail(f"{self.driver} ended")

    def ask(self, statement: str) -> str:
        self.send(statement)
        return self.answer()

    def insists(self, statement: str) -> str:
        """Its value, once the statement has succeeded."""
        said = [""]

        def succeeds() -> bool:
            said[0] = self.ask(statement)
            return said[0].startswith("ok ")

        wait(succeeds, deadline=PATIENCE, what=self.driver, error=lambda: said[0])
        return said[0].removeprefix("ok ")


def code_below(heading: str) -> str:
    pattern = rf"^#+ {heading}\n.*?^```\w+\n(.*?)^```"
    found = re.search(pattern, MANUAL.read_text(), re.MULTILINE | re.DOTALL)
    assert found, heading
    return found[1]


def snippet(driver: str) -> str:
    return code_below(HEADINGS[driver])


def _retry(driver: str) -> str:
    if driver == "libpq":
        return code_below("Retry with psycopg")
    return (RETRIES / RETRY_FILES[driver]).read_text()


def _command(driver: str, folder: Path) -> list[str]:
    retries = ("libpq", driver) if driver in ("sqlalchemy", "django") else (driver,)
    code = snippet(driver) + "".join(map(_retry, retries))
    if driver == "node":
        if not (shutil.which("node") and (MODULES / "pg").is_dir()):
            pytest.skip("node or its package pg is missing: run `make dev`")
        return ["node", "--eval", code + (HERE / "loop.js").read_text()]
    if driver == "jdbc":
        if not (shutil.which("javac") and JAR.exists()):
            pytest.skip("default-jdk-headless or libpostgresql-jdbc-java is missing")
        source = folder / "Loop.java"
        source.write_text((HERE / "Loop.java").read_text().replace("// SNIPPET", code))
        return ["java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", str(JAR), str(source)]
    return [sys.executable, str(HERE / "loop.py"), driver, code]


@contextmanager
def application(driver: str, variables: Mapping[str, str], folder: Path) -> Iterator[Application]:
    """One with those variables, and none of this process's for PostgreSQL."""
    own = {key: value for key, value in os.environ.items() if not key.startswith("PG")}
    with subprocess.Popen(
        _command(driver, folder),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**own, "NODE_PATH": str(MODULES), **variables},
    ) as process:
        try:
            yield Application(driver, process)
        finally:
            process.kill()


@contextmanager
def applications(
    stack: Stack, *words: str, drivers: tuple[str, ...] = DRIVERS
) -> Iterator[list[Application]]:
    """One for each driver, with the string that `pgstead dsn` prints for it and those words."""
    with ExitStack() as running:
        urls = {one: stack.dsn("--for", one, "--with-password", *words) for one in drivers}
        yield [
            running.enter_context(application(one, {"DATABASE_URL": url}, stack.folder))
            for one, url in urls.items()
        ]
