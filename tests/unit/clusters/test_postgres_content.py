from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Any

import pytest

from pgstead.clients import scram
from pgstead.clients.postgres import DatabaseSeen, RoleSeen
from pgstead.clusters.postgres import content
from pgstead.membership import Database, PostgresAccess, Role

ACCESS = PostgresAccess(
    (
        Role("postgres", "super", superuser=True, managed_by_patroni=True),
        Role("rewind", "rewind", managed_by_patroni=True),
        Role("app", "app-new"),
    ),
    (Database("app", "app"),),
)


class Server:
    """As much of `PostgresClient` as roles and databases take; refuses all else."""

    def __init__(self, **passwords: str) -> None:
        self.there = {name: self._role(name, word) for name, word in passwords.items()}
        self.owners: dict[str, str] = {}
        self.made: dict[str, Mapping[str, str]] = {}
        self.done: list[str] = []
        self.granted = {"postgres", *content.REWIND_FUNCTIONS}

    def _role(self, name: str, password: str) -> RoleSeen:
        verifier = scram.make(password, b"0123456789abcdef", 2)
        return RoleSeen(name, True, name == "postgres", name == "postgres", verifier)

    def transaction(self, *, flush: bool) -> AbstractContextManager[None]:
        self.flushed = flush
        return nullcontext()

    def roles(self) -> dict[str, RoleSeen]:
        return dict(self.there)

    version = 170004

    def databases(self) -> dict[str, DatabaseSeen]:
        locales = {name: options.get("builtin_locale", "C") for name, options in self.made.items()}
        return {
            name: DatabaseSeen(owner, locales.get(name, "C")) for name, owner in self.owners.items()
        }

    def create_role(self, name: str) -> None:
        self.done.append(f"create {name}")
        self.there[name] = RoleSeen(name, False, False, False)

    def alter_role(self, name: str, *, unbound: bool = False, **rights: Any) -> None:
        self.done.append(f"alter {name}")
        role = self.there[name]
        self.there[name] = replace(role, bounds="" if unbound else role.bounds, **rights)

    def limit_connections(self, name: str, limit: int) -> None:
        self.there[name] = replace(self.there[name], connection_limit=limit)

    def grant_role(self, group: str, name: str) -> None:
        role = self.there[name]
        self.there[name] = replace(role, member_of=tuple(sorted((*role.member_of, group))))

    def revoke_role(self, group: str, name: str) -> None:
        role = self.there[name]
        kept = tuple(one for one in role.member_of if one != group)
        self.there[name] = replace(role, member_of=kept)

    def drop_role(self, name: str) -> None:
        assert name not in self.owners.values()
        del self.there[name]

    def drop_database(self, name: str) -> None:
        del self.owners[name]

    def may(self, role: str, database: str, functions: Collection[str]) -> bool:
        return self.granted >= {database, *functions}

    def grant_connect(self, database: str, role: str) -> None:
        self.granted.add(database)

    def set_password(self, name: str, password: str) -> None:
        self.done.append(f"password {name}")
        self.there[name] = replace(
            self.there[name], verifier=scram.make(password, b"0123456789abcdef", 2)
        )

    def grant_execute(self, function: str, role: str) -> None:
        self.done.append(f"grant {role}")
        self.granted.add(function)

    def create_database(self, name: str, owner: str, options: Mapping[str, str]) -> None:
        self.done.append(f"create database {name}")
        self.owners[name], self.made[name] = owner, options

    def alter_database_owner(self, name: str, owner: str) -> None:
        self.done.append(f"owner of {name}")
        self.owners[name] = owner


def seen(server: Any, last: str | None = None) -> dict[str, Any]:
    return dict(content.seen(server, ACCESS, str.upper, lambda _: (last,) if last else ()))


WANTED = {
    "password:postgres": "SUPER",
    "password:rewind": "REWIND",
    "password:app": "APP-NEW",
    "rights:postgres": "login superuser",
    "rights:rewind": "login",
    "rights:app": "login",
    "database:app": "app",
}


@pytest.mark.parametrize(
    ("password", "last", "value"),
    [
        ("app-new", "app-old", "APP-NEW"),
        ("app-old", "app-old", "APP-OLD"),
        ("by-hand", "app-old", "unknown to pgstead"),
        ("by-hand", None, "unknown to pgstead"),
    ],
)
def test_which_password_a_role_has(password: str, last: str | None, value: str) -> None:
    assert seen(Server(app=password), last)["password:app"] == value


def test_what_is_missing_has_no_key() -> None:
    found = {"password:postgres": "SUPER", "rights:postgres": "login superuser"}
    assert seen(Server(postgres="super")) == found


def test_from_nothing_to_everything_and_then_nothing_more() -> None:
    server: Any = Server(postgres="super")
    content.converge(server, ACCESS)
    assert seen(server) == WANTED
    assert server.done == [
        "create app",
        "alter app",
        "password app",
        "create rewind",
        "alter rewind",
        *["grant rewind"] * 4,
        "password rewind",
        "create database app",
    ]
    assert not server.flushed, "making the database writes the roles to disk as well"
    server.done.clear()
    content.converge(server, ACCESS)
    assert server.done == []
    assert server.flushed


def converged(server: Any, access: PostgresAccess) -> dict[str, Any]:
    """What is there in the end, which is what was wanted."""
    content.converge(server, access)
    found = dict(content.seen(server, access, str.upper, lambda _: ()))
    wanted = content.attributes(access, str.upper, parameters={})
    assert found == {key: one.value for key, one in wanted.items() if key != content.REFUSED}
    return found


def test_declared_roles_and_databases_are_made_changed_and_removed() -> None:
    server: Any = Server(postgres="super", old="old")
    server.owners["old"] = "old"
    first = PostgresAccess(
        (
            Role("postgres", "super", superuser=True),
            Role("reader", "a", member_of=("pg_read_all_data", "team"), connection_limit=5),
            Role("team", "", login=False),
            Role("old", "", drop=True),
        ),
        (Database("old", "old", drop=True), Database("Büro", "reader", locale="C.UTF-8")),
    )
    found = converged(server, first)
    assert found["member_of:reader"] == "pg_read_all_data, team"
    assert (found["rights:team"], found["database:old"]) == ("none", "not there")
    assert server.made["Büro"]["builtin_locale"] == "C.UTF-8"
    assert "password team" not in server.done
    reader = Role("reader", "b", member_of=("team",), connection_limit=0)
    second = PostgresAccess((first.superuser, reader), (Database("Büro", "postgres"),))
    found = converged(server, second)
    assert found["member_of:reader"] == "team"
    assert "team" in server.there, "what leaves the file stays"


def test_the_superusers_password_changes_last() -> None:
    server: Any = Server(postgres="old", rewind="old", app="old")
    server.owners["app"] = "postgres"
    content.converge(server, ACCESS)
    assert server.done == [
        "password app",
        "password rewind",
        "password postgres",
        "owner of app",
    ]


def test_settings_made_by_hand_are_told_apart() -> None:
    assert content.is_by_hand(content.guc_key("pg-1", "work_mem"))
    assert content.is_by_hand(content.restart_key("alone"))
    assert not content.is_by_hand(content.password_key("app"))


def hindered(server: Any) -> dict[str, str]:
    return dict(content.hindered(server, ACCESS, lambda _: ("former",)))


def test_roles_that_cannot_log_in_are_told() -> None:
    server: Any = Server(postgres="by-hand", rewind="former", app="by-hand")
    told = "has a password that pgstead did not give it"
    assert hindered(server) == {"postgres": told, "app": told}
    assert dict(content.hindered(server, ACCESS, lambda _: ())).keys() == {"postgres", "rewind"}
    del server.there["rewind"]
    assert hindered(server)["rewind"] == "is not there"


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"login": False}, "none"),
        ({"bounds": "until 2020-01-01"}, "login, until 2020-01-01"),
        ({"superuser": True}, "login"),  # more than it needs
    ],
)
def test_rights_that_patroni_lives_by_are_put_back(change: dict[str, Any], told: str) -> None:
    server: Any = Server(postgres="super", rewind="rewind", app="app-new")
    server.owners["app"] = "app"
    server.there["rewind"] = replace(server.there["rewind"], **change)
    assert seen(server)["rights:rewind"] == told
    content.converge(server, ACCESS)
    assert seen(server) == WANTED
    assert hindered(server) == {}


def test_what_pg_rewind_takes_is_granted_again() -> None:
    server: Any = Server(postgres="super", rewind="rewind", app="app-new")
    server.owners["app"] = "app"
    server.granted.remove("postgres")  # revoke connect on database postgres from public
    assert "pg_rewind" in hindered(server)["rewind"]
    content.converge(server, ACCESS)
    assert seen(server) == WANTED
