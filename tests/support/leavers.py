"""Clients that stay while secrets change, and the sessions of somebody who has left."""

from __future__ import annotations

import base64
import re
import select
import shutil
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent
from typing import Any

import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support.members import members
from support.stack import Stack
from support.stack_edits import edit
from support.subscriber import Subscriber

PAGE = Path(__file__).parents[2] / "docs/security.md"
OWN = ("postgres", "replicator", "rewind", "pgbouncer")


def recipe() -> list[dict[str, Any]]:
    """The edits of the stack file, as the manual prints them."""
    section = PAGE.read_text().partition("## When somebody leaves")[2]
    blocks = re.findall(r"```yaml\n(.*?) *```", section, re.DOTALL)
    return [yaml.safe_load(dedent(block)) for block in blocks]


def follow(stack: Stack, step: dict[str, Any]) -> str:
    """Edit the file and run `up`; gives all that it has said, in one line."""
    edit(
        stack,
        **{key: one for key, one in step.items() if key != "cluster"},
        **step.get("cluster", {}),
    )
    done = stack.run("up", str(stack.file), "--yes")
    return " ".join((done.stderr + done.stdout).split())


def login(stack: Stack, role: str, *options: str) -> str:
    return stack.dsn(f"--role={role}", "--database=app", "--with-password", *options)


def with_copied_authority(stack: Stack, dsn: str, name: str) -> str:
    """As on another computer, where `up` renews no file."""
    shutil.copy(stack.folder / ".pgstead" / stack.name / "ca.crt", stack.folder / name)
    return make_conninfo(dsn, sslrootcert=str(stack.folder / name))


def prometheus_copies(job: dict[str, Any]) -> tuple[str, str, str]:
    files = (job["basic_auth"]["password_file"], job["tls_config"]["ca_file"])
    password, ca = (Path(one).read_text() for one in files)
    return job["static_configs"][0]["targets"][0], password, ca


def subscribe_with(subscriber: Subscriber, dsn: str) -> None:
    connection = Subscriber(subscriber.server, dsn).connection
    subscriber.server.sql(f"ALTER SUBSCRIPTION warehouse CONNECTION {connection}")


def own_logins(stack: Stack) -> Iterator[str]:
    for member in members(stack).postgres.values():
        for role in (one for one in member.access.roles if one.name in OWN):
            more = {"replication": "true"} if role.name == "replicator" else {}
            yield make_conninfo(
                host=member.address,
                user=role.name,
                password=role.password,
                dbname="postgres",
                sslmode="require",
                **more,
            )


def ask(dsn: str, statement: str = "select current_user::text") -> Any:
    with psycopg.connect(dsn, autocommit=True, connect_timeout=60) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall()[0][0] if cursor.description else None


def assert_ended(session: psycopg.Connection[Any]) -> None:
    with pytest.raises(psycopg.Error):
        session.execute("select 1")


def assert_unanswered(session: psycopg.Connection[Any]) -> None:
    """For a client of PgBouncer 1.18, which only root can disconnect; else it waits."""
    connection = session.pgconn
    with suppress(psycopg.Error):
        connection.send_query(b"select 'answered'")
        if select.select([connection.socket], [], [], 3)[0]:
            connection.consume_input()
            result = None if connection.is_busy() else connection.get_result()
            assert result is None or result.error_message


def scrape(address: str, password: str, ca: str) -> None:
    """Raises `OSError` unless the load balancer serves its metrics."""
    login = base64.b64encode(f"prometheus:{password}".encode()).decode()
    request = urllib.request.Request(
        f"https://{address}/haproxy", headers={"Authorization": f"Basic {login}"}
    )
    context = ssl.create_default_context(cadata=ca)
    try:
        urllib.request.urlopen(request, context=context, timeout=60).close()
    except urllib.error.HTTPError as error:
        error.close()
        raise


@dataclass
class Client:
    """Does its `work` again and again, and keeps the errors."""

    work: Callable[[], object]
    rounds: int = 0
    errors: list[str] = field(default_factory=list)

    def goes_on(self) -> None:
        before = self.rounds
        wait(lambda: self.rounds > before + 2, deadline=120, what="a client's next rounds")


@contextmanager
def repeating(work: Callable[[], object]) -> Iterator[Client]:
    """None of its rounds may fail."""
    client, stop = Client(work), threading.Event()

    def repeat() -> None:
        while not stop.wait(0.3):
            try:
                client.work()
            except (psycopg.Error, OSError) as error:
                client.errors.append(repr(error))
            client.rounds += 1

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        client.goes_on()
        yield client
        client.goes_on()
    finally:
        stop.set()
        thread.join()
    assert client.errors == []
