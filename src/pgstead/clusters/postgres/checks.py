"""The checks of `agent/health/checks.py`, made from outside the servers' machines."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from pgstead import deadline
from pgstead.agent.health.queries import ServerReader, SqlAsker
from pgstead.clients.postgres import CONNECT_SECONDS, Denied, PostgresClient
from pgstead.clusters.groups import Groups, Previous
from pgstead.clusters.postgres.provider import Target, connected, targets
from pgstead.errors import ClientError

PATIENT_SECONDS = 10
"""For a second login to a server that is said to run: it may be merely busy."""

LATE = "no answer in time"

Answers = Mapping[str, Mapping[str, Any] | str]
"""By machine, a server's facts, or why it did not tell them."""


@dataclass(slots=True)
class Readers:
    """Reads the facts of a stack's servers. Keep it to visit their databases in turn."""

    _each: dict[str, ServerReader] = field(default_factory=dict)

    def read(self, groups: Groups, previous: Previous) -> Answers:
        """Ask all, side by side and never through a pooler."""
        return self._read(_servers(groups), previous, CONNECT_SECONDS)

    def again(
        self, answers: Answers, groups: Groups, previous: Previous, running: Collection[str]
    ) -> Answers:
        """The answers, after asking those `running` servers again that gave none.

        Other servers without an answer are left out: that they are down is told elsewhere.
        """
        told = {name: one for name, one in answers.items() if not isinstance(one, str)}
        silent = (answers.keys() - told.keys()) & set(running)
        servers = {name: one for name, one in _servers(groups).items() if name in silent}
        return {**told, **self._read(servers, previous, PATIENT_SECONDS)}

    def _read(self, servers: Mapping[str, Target], previous: Previous, seconds: int) -> Answers:
        """A server that refuses the superuser's login is left out: `problems.py` tells why."""

        def ask(machine: str) -> Mapping[str, Any] | str | None:
            @contextmanager
            def opened(database: str) -> Iterator[SqlAsker]:
                try:
                    target = servers[machine]
                    with connected(target, machine, previous, seconds, database=database) as server:
                        yield partial(last_value, server)
                except ClientError as error:
                    kind = PermissionError if isinstance(error, Denied) else OSError
                    raise kind(error.message.partition(": ")[2]) from None

            try:
                return self._each.setdefault(machine, ServerReader()).facts(opened)
            except PermissionError:
                return None
            except OSError as error:
                return str(error)

        said = deadline.answers({name: partial(ask, name) for name in servers}, LATE)
        return {name: one for name, one in said.items() if one is not None}


def last_value(server: PostgresClient, statements: str) -> str:
    """As a `SqlAsker`: the reader goes on after an `OSError` of a query that it can do without."""
    try:
        return str(server.last_value(statements))
    except Denied:
        raise
    except ClientError as error:
        raise OSError(error.message.partition(": ")[2]) from None


def _servers(groups: Groups) -> dict[str, Target]:
    """A watcher that an earlier release has set up knows no superuser of a cluster."""
    known = (one for one in targets(groups).values() if one.access.roles)
    return {name: one for one in known for name in one.servers}
