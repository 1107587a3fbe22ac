"""Two stacks, of which the second follows the first."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.operations.session import open_session
from pgstead.operations.sites import discovery
from pgstead.waiting import wait
from support.hosts.lab import PROXY, Lab
from support.stack import SMALL, Stack, stack_in

SLOT = "select active from pg_replication_slots where slot_name = 'pgstead_site'"


def following(first: Stack, cluster: dict[str, Any] = SMALL) -> dict[str, Any]:
    """The cluster, as the second site of a stack in a folder beside its own."""
    follow = {"stack": f"../{first.folder.name}/{first.file.name}"}
    return {**cluster, "postgres": {**cluster.get("postgres", {}), "follow": follow}}


def platform(lab: Lab, *names: str) -> dict[str, Any]:
    """A site on these hosts of the lab."""
    addresses = {name: lab.hosts[name].address for name in names}
    return {"kind": "hosts", "hosts": addresses, "http_proxy": PROXY}


@contextmanager
def two_stacks(folder: Path, name: str, **options: Any) -> Iterator[tuple[Stack, Stack]]:
    """Two stacks of one user, without files yet; both are gone at the end."""
    (folder / "a").mkdir()
    (folder / "b").mkdir()
    (folder / "b" / "home").symlink_to(folder / "a" / "home")
    with (
        stack_in(folder / "a", f"{name}-a", **options) as first,
        stack_in(folder / "b", f"{name}-b", **options) as second,
    ):
        yield first, second


@contextmanager
def two_sites(
    folder: Path, name: str, cluster: dict[str, Any] = SMALL, **others: Any
) -> Iterator[tuple[Stack, Stack]]:
    """Both are up; `others` are further top level keys of both files."""
    with two_stacks(folder, name) as (first, second):
        first.write(cluster, **others)
        first.up()
        second.write(following(first, cluster), **others)
        second.up()
        yield first, second


def scope_of(stack: Stack) -> PatroniScope:
    """Its cluster; this process must have the stack's HOME."""
    with open_session(stack.file) as session:
        return discovery.scope_of(session)


def ask(stack: Stack, sql: str) -> list[tuple[Any, ...]]:
    """Ask the leader as the application, with the password that this stack has for it."""
    return _ask(scope_of(stack), sql)


def _ask(scope: PatroniScope, sql: str, machine: str | None = None) -> list[tuple[Any, ...]]:
    machine = machine or scope.machine_of(patroni_view.leader(scope) or "")
    if machine is None:
        raise psycopg.OperationalError("nobody leads")
    database = scope.access.databases[0]
    role = next(one for one in scope.access.roles if one.name == database.owner)
    with psycopg.connect(
        host=scope.members[machine].address,
        user=role.name,
        password=role.password,
        dbname=database.name,
        autocommit=True,
        connect_timeout=5,
    ) as connection:
        found = connection.execute(sql.encode())
        return found.fetchall() if found.description else []


def arrives(writer: Stack, reader: Stack, number: int, *, machine: str | None = None) -> None:
    """Write a row to the table orders, and wait for it on all members, or on that one."""
    source, copy = scope_of(writer), scope_of(reader)

    def has_rows(scope: PatroniScope, sql: str, machine: str | None = None) -> None:
        def answers() -> bool:
            with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction):
                return bool(_ask(scope, sql, machine))
            return False

        wait(answers, deadline=180, what=f"{scope.name}: {sql}", interval=(0.2, 1.0))

    has_rows(source, f"insert into orders values ({number}) returning id")
    for name in [machine] if machine else copy.members:
        has_rows(copy, f"select 1 from orders where id = {number}", name)


def lead_from(stack: Stack, machine: str | None = None) -> None:
    """Switch over to that member, unless it leads; without one, to any other."""
    scope = scope_of(stack)
    leader = patroni_view.leader(scope) or ""
    candidate = scope.members[machine].name if machine else ""
    if leader != candidate:
        patroni_steps.switch_over(scope, leader, candidate)
