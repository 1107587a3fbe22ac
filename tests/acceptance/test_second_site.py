"""A cluster that follows another stack, through the changes and losses of both."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.clusters.groups import patch_config
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.sites import follows
from pgstead.operations import sites
from pgstead.operations.session import open_session
from pgstead.waiting import wait
from support.sites import following, two_stacks
from support.stack import SMALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive]

SLOT = "select active from pg_replication_slots where slot_name = 'pgstead_site'"


def cluster(**postgres: Any) -> dict[str, Any]:
    return {**SMALL, "postgres": {**SMALL["postgres"], **postgres}}


def shop(connections: int) -> dict[str, Any]:
    application = {"role": "shop", "database": "shop"}
    return cluster(application=application, parameters={"max_connections": connections})


def ask(stack: Stack, sql: str, *, leader: bool = True) -> list[tuple[Any, ...]]:
    """As the application, with the password that this stack has for it."""
    with open_session(stack.file) as session:
        scope = sites.scope_of(session)
    name = patroni_view.leader(scope)
    member = next(one for one in scope.members.values() if (one.name == name) == leader)
    role = next(one for one in scope.access.roles if one.name == "shop")
    with psycopg.connect(
        host=member.address, user="shop", password=role.password, dbname="shop", autocommit=True
    ) as connection:
        found = connection.execute(sql.encode())
        return found.fetchall() if found.description else []


def arrives(writer: Stack, reader: Stack, number: int) -> None:
    ask(writer, f"insert into orders values ({number})")
    there = f"select 1 from orders where id = {number}"
    wait(lambda: ask(reader, there, leader=False), deadline=60, what=f"order {number}")


def test_a_second_site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "a" / "home"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    with two_stacks(tmp_path, "site") as (first, second):
        first.write(shop(120))
        first.up()
        ask(first, "create table orders (id int)")
        begins_to_follow(first, second)
        follows_across_switchovers(first, second)
        takes_over_passwords_and_limits(first, second)
        parts_and_joins_again(first, second)
        stays_promoted(first, second)


def begins_to_follow(first: Stack, second: Stack) -> None:
    second.write(following(first))
    assert f"site.{first.name}" in second.plan()
    assert first.plan() == {}
    second.up()
    arrives(first, second, 1)
    assert ask(first, SLOT) == [(True,)]
    assert ask(second, SLOT) == []
    assert ask(second, "show max_connections") == [("120",)]
    names = ask(first, "select application_name from pg_stat_replication")
    assert sorted(name.startswith(second.name) for (name,) in names) == [False, True]
    assert first.plan() == second.plan() == {}


def follows_across_switchovers(first: Stack, second: Stack) -> None:
    for number, stack in enumerate((first, second), 2):
        with open_session(stack.file) as session:
            scope = sites.scope_of(session)
        patroni_steps.switch_over(scope, patroni_view.leader(scope) or "", "")
        arrives(first, second, number)


def takes_over_passwords_and_limits(first: Stack, second: Stack) -> None:
    renewed = {name: {"generation": 2} for name in ("application", "replication", "superuser")}
    first.write(shop(150), passwords=renewed)
    assert f"site.{second.name}" in first.up()["changed"]
    arrives(first, second, 4)
    assert ask(second, "show max_connections") == [("150",)]
    assert first.plan() == second.plan() == {}


def parts_and_joins_again(first: Stack, second: Stack) -> None:
    second.write(SMALL)
    assert "stays read-only" in second.run("up", str(second.file), "--yes").stderr
    wait(lambda: not ask(first, SLOT), deadline=60, what="the slot to be dropped")
    assert ask(second, "select pg_is_in_recovery(), count(*) from orders") == [(True, 4)]
    second.write(following(first))
    second.up()
    arrives(first, second, 5)


def stays_promoted(first: Stack, second: Stack) -> None:
    first.run("destroy", str(first.file), "--yes", "--delete-data")
    with open_session(second.file) as session:
        scope = sites.scope_of(session)
    assert scope.first.other_site is None
    assert follows(scope)
    (password,) = (one.password for one in scope.access.roles if one.name == "shop")
    patch_config(scope, {"standby_cluster": None})
    second.becomes_whole(120)
    second.up()
    assert not follows(scope)
    assert password in second.run("dsn", str(second.file), "--with-password").stdout
    ask(second, "insert into orders values (6)")
    first.write(shop(150))
    first.up()
    refused = second.run("plan", str(second.file), code=1)
    assert "has data of its own" in refused.stderr
