"""A cluster that follows another stack, through the changes and losses of both."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from pgstead.clusters.groups import patch_config
from pgstead.clusters.patroni.sites import follows
from pgstead.waiting import wait
from support.sites import SLOT, arrives, ask, following, lead_from, scope_of, two_stacks
from support.stack import SMALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive]


RENEWED = {name: {"generation": 2} for name in ("application", "replication", "superuser")}


def cluster(**postgres: Any) -> dict[str, Any]:
    return {**SMALL, "postgres": {**SMALL["postgres"], **postgres}}


def shop(connections: int) -> dict[str, Any]:
    application = {"role": "shop", "database": "shop"}
    return cluster(application=application, parameters={"max_connections": connections})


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
        trusts_a_new_authority(first, second)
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
    assert "finds no primary" in second.run("dsn", str(second.file), "--direct").stderr
    assert ask(second, "show max_connections") == [("120",)]
    names = ask(first, "select application_name from pg_stat_replication")
    assert sorted(name.startswith(second.name) for (name,) in names) == [False, True]
    assert first.plan() == second.plan() == {}


def follows_across_switchovers(first: Stack, second: Stack) -> None:
    for number, stack in enumerate((first, second), 2):
        lead_from(stack)
        arrives(first, second, number)


def takes_over_passwords_and_limits(first: Stack, second: Stack) -> None:
    first.write(shop(150), passwords=RENEWED)
    assert f"site.{second.name}" in first.up()["changed"]
    arrives(first, second, 4)
    assert ask(second, "show max_connections") == [("150",)]
    assert first.plan() == second.plan() == {}


def trusts_a_new_authority(first: Stack, second: Stack) -> None:
    first.write(
        shop(110), passwords=RENEWED, certificate_authorities={first.name: {"generation": 2}}
    )
    while first.plan():
        first.up()
    lead_from(second)
    arrives(first, second, 5)
    assert ask(second, "show max_connections") == [("110",)]
    assert second.plan() == {}


def parts_and_joins_again(first: Stack, second: Stack) -> None:
    second.write(SMALL)
    assert "stays read-only" in second.run("up", str(second.file), "--yes").stderr
    wait(lambda: not ask(first, SLOT), deadline=60, what="the slot to be dropped")
    assert ask(second, "select pg_is_in_recovery(), count(*) from orders") == [(True, 5)]
    second.write(following(first))
    second.up()
    arrives(first, second, 6)


def stays_promoted(first: Stack, second: Stack) -> None:
    first.run("destroy", str(first.file), "--yes", "--delete-data")
    scope = scope_of(second)
    assert scope.first.other_site is None
    assert follows(scope)
    (password,) = (one.password for one in scope.access.roles if one.name == "shop")
    patch_config(scope, {"standby_cluster": None})
    wait(lambda: ask(second, "select not pg_is_in_recovery()")[0][0], deadline=60, what="promotion")
    second.up()
    assert not follows(scope)
    assert password in second.run("dsn", str(second.file), "--with-password").stdout
    ask(second, "insert into orders values (7)")
    first.write(shop(150))
    first.up()
    refused = second.run("plan", str(second.file), code=1)
    assert "has data of its own" in refused.stderr
