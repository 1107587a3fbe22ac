"""From `grants` in a stack file to groups, and to the statements that a database lacks."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgstead import spec
from pgstead.clusters.postgres import grants
from pgstead.clusters.postgres.privileges import (
    Catalog,
    Default,
    Entry,
    Group,
    Objects,
    in_words,
    of_others,
    repairs,
)
from pgstead.errors import SpecError
from pgstead.membership import Database, Grant, PostgresAccess, Role
from pgstead.spec.writer import expand

READ, WRITE = Group("pgstead:shop:read", "read"), Group("pgstead:shop:write", "write")
ROOT = Role("postgres", "")


def load(folder: Path, postgres: str, more: str = "") -> spec.Stack:
    file = folder / "stack.yaml"
    file.write_text(f"name: shop\ncluster:\n  postgres:\n    {postgres}\n{more}")
    return spec.load(file)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ("{a: all}", r"grants\.a.*must be read, write, or schemas"),
        ("{a: }", r"grants\.a.*must be read, write, or schemas"),
        ("{a: [read]}", r"grants\.a.*must be read, write, or schemas"),
        ("{a: {read: []}}", r"grants\.a.*needs `read` or `write`"),
        ("{a: {raed: [x]}}", r"raed.*read"),
        ("{a: {read: pg_catalog}}", r"grants\.a.*schema pg_catalog is reserved"),
        ("{public: read}", r"grants\.public.*reserved"),
        ("{replicator: read}", r"grants\.replicator.*reserved"),
        ("{gone: read}", r"grants\.gone.*remove its grant too"),
    ],
)
def test_a_wrong_grant_is_refused_where_it_stands(tmp_path: Path, given: str, words: str) -> None:
    text = f"databases: {{shop: {{grants: {given}}}}}\n    roles: {{gone: {{drop: true}}}}"
    with pytest.raises(SpecError, match=rf"stack\.yaml:4.*{words}"):
        load(tmp_path, text)


@pytest.mark.parametrize(
    ("roles", "passwords", "words"),
    [
        ("{a: {generation: 2, password: x}}", "{}", r"a\.generation.*that pgstead makes"),
        ("{a: {generation: 2, login: false}}", "{}", r"a\.generation.*may not log in"),
        ("{app: {generation: 2}}", "{}", r"passwords: \{application: \{generation: 2\}\}"),
        ("{}", "{rewind: {generation: 2, value: x}}", r"rewind\.generation.*that pgstead makes"),
        ("{}", "{backup: {generation: 2}}", "backups could no longer be read"),
        ("{a: {acts_as: ap}}", "{}", "has no role ap.*app"),
        ("{a: {acts_as: a}}", "{}", "has `acts_as` itself"),
        ("{a: {acts_as: b}, b: {superuser: true}}", "{}", "b is a superuser"),
        ("{a: {acts_as: app, member_of: [b]}}", "{}", r"a\.member_of.*the rights of app"),
    ],
)
def test_a_password_that_cannot_be_renewed(
    tmp_path: Path, roles: str, passwords: str, words: str
) -> None:
    with pytest.raises(SpecError, match=words):
        load(tmp_path, f"roles: {roles}", f"passwords: {passwords}")


def test_the_expanded_file_says_the_same(tmp_path: Path) -> None:
    text = "databases: {a: {grants: {}}, b: {grants: {x: read, y: {write: [s, t]}}}}"
    stack = load(tmp_path, text, "passwords: {application: {generation: 3}}")
    (tmp_path / "stack.yaml").write_text(written := expand(stack))
    again = spec.load(tmp_path / "stack.yaml")
    assert expand(again) == written
    assert "grants: {}" in written
    assert again.passwords["application"].generation == 3


def test_only_databases_with_grants_have_attributes() -> None:
    some = (Grant("x", "read"), Grant("x", "write", "b"), Grant("x", "write", "a"))
    databases = (
        Database("open", "o"),
        Database("dropped", "o", drop=True, grants=some),
        Database("shop", "o", grants=some),
    )
    found = grants.attributes(PostgresAccess((ROOT,), databases))
    assert [one.value for one in found.values()] == [
        grants.CLOSED,
        "read; write in a, b",
        grants.COMPLETE,
    ]


def test_a_role_connects_to_the_database_that_lets_it_in() -> None:
    roles = (ROOT, Role("second", "", member_of=("reader",)))
    databases = (Database("app", "app"), Database("shop", "o", grants=(Grant("reader", "read"),)))
    found = map(PostgresAccess(roles, databases).database_of, ("app", "reader", "second", "other"))
    assert list(found) == ["app", "shop", "shop", None]


def test_no_two_groups_have_the_same_name() -> None:
    long = "ü" * 31
    places = [("a:read", None), ("a", "read"), (long, "x"), (long, "y"), (f"{long}z", "x")]
    names = {grants.group_name(database, "read", schema) for database, schema in places}
    assert len(names) == len(places)
    assert max(len(name.encode()) for name in names) <= 63


def statements(catalog: Catalog, group: Group) -> list[str]:
    return [one.statement.replace(f'"{group.name}"', "G") for one in repairs(catalog, [group])]


def test_a_group_has_its_schema_and_no_other() -> None:
    group = Group("pgstead:shop:read:a", "read", "a")
    moved = Objects(
        "table", "b", ["b.t"], entries=[Entry(group.name, "SELECT"), Entry("x", "DELETE")]
    )
    catalog = Catalog([Objects("schema", "a", ["a"]), moved], creators={"a": ["o"], "b": ["x"]})
    assert sorted(statements(catalog, group)) == [
        'alter default privileges for role "o" in schema "a" grant SELECT on sequences to G',
        'alter default privileges for role "o" in schema "a" grant SELECT on tables to G',
        "grant USAGE on schema a to G",
        "revoke SELECT on table b.t from G cascade",
    ]
    assert statements(catalog, Group("pgstead:shop:read:later", "read", "later")) == []


def test_default_privileges_of_a_role_that_cannot_create_there_are_revoked() -> None:
    group = Group("pgstead:shop:read:a", "read", "a")
    schema = Objects("schema", "a", ["a"], entries=[Entry(group.name, "USAGE")])
    held = [Default("x", "a", "table", grantee, "SELECT") for grantee in (group.name, "bob")]
    found = repairs(Catalog([schema], held, {None: ["x"], "a": []}), [group])
    assert [(one.group, one.by_hand) for one in found] == [(group.name, False)]
    assert list(in_words(found)) == ['too wide on what is created by "x"']


def test_a_schema_that_came_later_is_told_from_a_revoked_one() -> None:
    group, objects = Group("pgstead:shop:read:a", "read", "a"), [Objects("schema", "a", ["a"])]
    assert Catalog(objects).is_new_to(group)
    assert not Catalog([]).is_new_to(group)
    assert not Catalog(objects).is_new_to(READ)
    assert not Catalog(objects, [Default("o", "a", "table", group.name, "SELECT")]).is_new_to(group)


def test_nobody_gets_to_write_an_extensions_tables() -> None:
    objects = [Objects("table", "a", ["jobs"], "dumped"), Objects("table", "a", ["k"], "extension")]
    assert statements(Catalog(objects), WRITE) == ["grant SELECT on table jobs to G"]


def test_a_group_loses_what_another_grantor_gave_it() -> None:
    entries = [Entry(READ.name, "SELECT"), Entry(READ.name, "DELETE", "bob")]
    assert statements(Catalog([Objects("table", "a", ["a.t"], entries=entries)]), READ) == [
        'set local role "bob"; revoke DELETE on table a.t from G cascade; set local role none'
    ]


def test_what_others_granted_is_named_and_is_no_drift() -> None:
    entries = [Entry(READ.name, "SELECT"), Entry("bob", "SELECT"), Entry("owner", "SELECT")]
    objects = [
        Objects("table", "a", ["a.t"], entries=entries),
        Objects(
            "schema",
            "public",
            ["public"],
            entries=[Entry(n, "USAGE") for n in (READ.name, "public")],
        ),
    ]
    catalog = Catalog(objects, [Default("owner", None, "table", "bob", "SELECT")])
    assert repairs(catalog, [READ]) == []
    assert of_others(catalog, {"owner"}) == {
        "bob": 'SELECT on table a.t; what is created by "owner"',
    }


def test_many_tables_take_few_words() -> None:
    catalog = Catalog([Objects("table", "a", [f"t{n}" for n in range(10_000)])])
    found = in_words(repairs(catalog, [READ, WRITE]))
    assert list(found) == ["missing on tables t0, t1, t10 and 9997 more"]
