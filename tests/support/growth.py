"""Plans and applies roles and databases on a bare server, and counts what that costs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.clients.postgres import Login, statements
from pgstead.clients.postgres.bounded import BoundedConnection
from pgstead.clients.postgres.logins import open_connection
from pgstead.clusters.groups import group
from pgstead.clusters.postgres import extensions, provider
from pgstead.engine.apply import Run, apply
from pgstead.engine.compare import make_plan
from pgstead.engine.plan import Plan
from pgstead.engine.resource import Provider, Recorded
from pgstead.membership import Database, PostgresAccess, Role
from pgstead.waiting import wait
from support.outside import HOST, Outside

_CATALOG_ROWS = """
select sum(seq_tup_read + idx_tup_fetch)::int from pg_stat_sys_tables
where relname in ('pg_database', 'pg_authid', 'pg_auth_members', 'pg_shdepend')
"""
_OTHER_SESSIONS = """
select from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()
"""


@dataclass
class Cost:
    """`rows` are those sent to pgstead, `shared_rows` those read from the shared catalogs."""

    logins: list[str] = field(default_factory=list)
    statements: int = 0
    rows: int = 0
    shared_rows: int = 0

    @property
    def databases(self) -> set[str]:
        """Those that were logged in to, besides the database postgres."""
        return set(self.logins) - {"postgres"}

    @property
    def counts(self) -> dict[str, int]:
        return {**vars(self), "logins": len(self.logins)}


def assert_linear(costs: Mapping[int, Cost]) -> None:
    """Above the cost at size 0, each item costs at most a fifth more at the large size."""
    _, small, large = sorted(costs)
    for what, base in costs[0].counts.items():
        few, many = (costs[size].counts[what] - base for size in (small, large))
        most = 2 if what == "shared_rows" else 1.2  # the server's query plans vary with the size
        assert many / large <= most * max(few / small, 1), (what, base, few, many)


class Counted:
    """The resources `postgres` and `extensions` of a server, with their real providers."""

    def __init__(self, outside: Outside, monkeypatch: pytest.MonkeyPatch) -> None:
        self.outside, self.cost = outside, Cost()
        self.recorded: dict[str, Recorded] = {}
        execute = BoundedConnection.execute

        def opened(login: Login, *arguments: Any, **options: Any) -> Any:
            self.cost.logins.append(login.database)
            return open_connection(login, *arguments, **options)

        def executed(*arguments: Any, **options: Any) -> Any:
            cursor = execute(*arguments, **options)
            self.cost.statements += 1
            self.cost.rows += max(cursor.rowcount, 0)
            return cursor

        monkeypatch.setattr(statements, "open_connection", opened)
        monkeypatch.setattr(BoundedConnection, "execute", executed)

    def access(self, roles: Iterable[Role], databases: Iterable[Database]) -> PostgresAccess:
        admin = Role("admin", self.outside.password, superuser=True)
        return PostgresAccess((admin, *roles), tuple(databases))

    def plan(self, access: PostgresAccess) -> Cost:
        """The cost of a plan, which must be empty."""

        def planning() -> None:
            made, _ = self._planned(access)
            assert not made.pending, [change.differences for change in made.pending]
            assert not made.unknown, [change.reasons for change in made.unknown]

        return self._cost_of(planning)

    def up(self, access: PostgresAccess) -> Cost:
        """The cost of applying and verifying a plan, without that of making it."""
        made, providers = self._planned(access)
        journal = Mock(record=lambda one: self.recorded.update({one.address: one}))
        return self._cost_of(lambda: apply(made, Run(providers, journal, Mock())))

    def _planned(self, access: PostgresAccess) -> tuple[Plan, dict[str, Provider]]:
        place = (HOST, self.outside.port, self.outside.authority.read_text())
        target = provider.Target("postgres.db", access, {"db": place}, {})
        state: dict[str, Any] = {"recorded": dict(self.recorded), "previous": lambda _: ()}
        postgres = provider.PostgresProvider(group([]), Mock(), str, **state)
        postgres.targets[target.address] = target
        extending = extensions.ExtensionsProvider(group([]), **state)
        providers: dict[str, Provider] = {provider.KIND: postgres, extensions.KIND: extending}
        desired = [provider.resource_of(target, str)]
        if resource := extensions.resource_of(target):
            extending.wanted[resource.address] = resource
            desired.append(resource)
        observed = {
            one.address: providers[one.kind].observe({one.address: one})[one.address]
            for one in desired
        }
        return make_plan(desired, self.recorded, observed), providers

    def _cost_of(self, work: Callable[[], None]) -> Cost:
        before, self.cost = self._shared_rows(), Cost()
        work()
        cost, self.cost = self.cost, Cost()
        cost.shared_rows = self._shared_rows() - before
        return cost

    def _shared_rows(self) -> int:
        """Read once the other sessions have ended, since they report their statistics then."""
        place = make_conninfo(host=str(self.outside.folder), port=self.outside.port)
        with psycopg.connect(place, user="postgres", autocommit=True) as session:
            session.execute("set track_counts to off")
            wait(
                lambda: not session.execute(_OTHER_SESSIONS).rowcount,
                deadline=60,
                what="the other sessions to end",
            )
            return int(session.execute(_CATALOG_ROWS).fetchall()[0][0])
