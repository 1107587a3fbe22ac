"""A database that is in use moves in from another server, and back."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import patch

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from pgstead.errors import PgsteadError
from pgstead.operations.imports import steps
from support.imports import (
    AUDIT,
    LEFT_IN_SOURCE,
    NEEDS_SERVERS,
    OLD,
    Shop,
    Sides,
    Source,
    admin,
    application,
    both_sides,
    importing,
    selling,
    source,
    sql,
    the_copy,
)
from support.lived_in import DATABASE, ODD, contents, differences
from support.members import eventually, kill
from support.stack import Stack, assert_no_crash, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(1500), NEEDS_SERVERS]

FOREIGN_KEYS = "FROM pg_constraint WHERE contype = 'f'"


def unequal(old: Source, stack: Stack) -> list[str]:
    """What differs in the imported databases; the source's are opened to read them."""
    for name in (DATABASE, ODD):
        quoted = name.replace('"', '""')
        sql(old.uri(), f'ALTER DATABASE "{quoted}" ALLOW_CONNECTIONS true', "postgres")
    found = differences(contents(admin(stack)), contents(old.uri()))
    found = [one for one in found if "tallied of events_" not in one]  # hidden before 15
    return [one for one in found if one.startswith((f"{DATABASE}:", f"{ODD}:"))]


@pytest.mark.guards_data
def test_a_lived_in_database_moves_in_and_back_under_load(sides: Sides) -> None:
    old, stack = sides.source, sides.stack
    old.fill()
    stack.environment["PGSTEAD_SOURCE"] = old.login
    sql(sides.admin, f"CREATE DATABASE {DATABASE} OWNER shopkeeper", "postgres")
    _what_is_in_the_way_is_named(old, stack)
    with selling(old.application, application(stack)) as shop:
        assert "following" in importing(stack)
        del stack.environment["PGSTEAD_SOURCE"]
        assert f"import of {DATABASE}: following" in str(stack.status(code=0)["imports"])
        _change_what_is_not_followed(old.application, "before")
        assert shop.errors == []
        importing(stack, "--cut-over")
        shop.goes_on(1)
        assert shop.lost(admin(stack)) == set()
    _both_are_equal_but_for_the_ledger(old, stack)
    with selling(application(stack), old.application) as later:
        _change_what_is_not_followed(application(stack), "after")
        sql(application(stack), "INSERT INTO events VALUES (1, '2026-03-04', 'after')")
        sql(application(stack), "DELETE FROM orders WHERE id % 7 = 0")
        assert "_returned_" in importing(stack, "--back")
        later.goes_on(1)
    assert shop.lost(old.uri()) | later.lost(old.uri()) == set()
    assert sql(old.uri(), "SELECT count(*) FROM orders WHERE id % 7 = 0") == 0
    sql(old.application, "INSERT INTO events VALUES (2, '2026-03-04', 'back')")
    assert sql(old.uri(), "SELECT array_agg(id ORDER BY id) FROM tally") == [1, 2]
    assert sql(old.uri(), "SELECT count(*) FROM staging WHERE what = 'after'") == 1
    assert sql(old.uri(), "SELECT lo_get(body) FROM documents WHERE name = 'after'") == b"after"
    assert sql(old.uri(), f"SELECT array_agg(convalidated) {FOREIGN_KEYS}") == [True, True]
    assert sql(old.uri(), LEFT_IN_SOURCE) == []
    assert stack.status()["imports"] == []


def _what_is_in_the_way_is_named(old: Source, stack: Stack) -> None:
    before = contents(old.uri())
    sql(old.uri(), "ALTER ROLE admin NOBYPASSRLS")
    assert "would hide rows of: public.secrets" in importing(stack, "--check", code=1)
    sql(old.uri(), "ALTER ROLE admin BYPASSRLS")
    sql(application(stack), "CREATE TABLE precious (n int)")
    assert "is not empty (public.precious)" in importing(stack, code=1)
    sql(application(stack), "DROP TABLE precious")
    checked = stack.json("import", str(stack.file), "--check")
    assert {one["source"] for one in checked["databases"]} == {DATABASE, ODD}
    assert (checked["method"], checked["no_way_back"]) == ("logical", [])
    assert "public.keyless, public.total" in str(checked["changes"])
    assert "public.bare, public.notes, public.staging" in str(checked["notes"])
    assert "only if you trust their roles: domain traps.amount (role shopkeeper)" in str(
        checked["notes"]
    )
    assert differences(before, contents(old.uri())) == []


def _change_what_is_not_followed(uri: str, word: str) -> None:
    sql(uri, "INSERT INTO traps.unfollowed VALUES (2); UPDATE traps.guarded SET n = n + 1")
    sql(uri, f"INSERT INTO staging SELECT max(id) + 1, '{word}' FROM staging")
    sql(uri, f"""UPDATE notes SET body = '"{word}"'""")
    sql(uri, f"INSERT INTO documents VALUES ('{word}', lo_from_bytea(0, '{word}'))")
    sql(uri, f"SELECT lo_put(body, 0, '{word}') FROM documents WHERE name = 'first'")


def _both_are_equal_but_for_the_ledger(old: Source, stack: Stack) -> None:
    with pytest.raises(psycopg.OperationalError, match="not currently accepting"):
        sql(old.uri(), "SELECT 1")
    left = [one.split(": ")[1] for one in unequal(old, stack)]
    # The view has been refreshed.
    written = ("ledger", "ledger_id_seq", "stock", "takings", "total")
    assert left == [f"rows of {one}" for one in written]
    assert sql(old.uri(), LEFT_IN_SOURCE) == []
    assert sql(application(stack), "SHOW work_mem") == "8MB"


@pytest.mark.exhaustive
def test_an_import_survives_a_killed_pgstead_a_killed_leader_and_a_new_table(
    own_folder: Path,
) -> None:
    with (
        both_sides(own_folder, members=3) as (old, stack),
        selling(old.application, application(stack)) as shop,
    ):
        sql(old.uri(), AUDIT)
        sql(old.application, "CREATE UNLOGGED TABLE fleeting (id serial)")
        for words in ("publish", "dump", "restore rows", "catch up"):
            _kill_at(stack, words)
        _the_leader_dies_during_the_copy(old, stack)
        _a_new_table_stops_the_cut_over(old, stack)
        _a_lost_row_stops_the_cut_over(stack)
        _a_stalled_copy_is_named(stack)
        kill(stack, stack.leader())
        stack.up()
        importing(stack)
        _a_client_without_a_password_stops_the_cut_over(old, stack)
        assert shop.errors == []
        _a_failed_cut_over_opens_the_source(old, stack, shop)
        _kill_at(stack, "close", "--cut-over")
        assert "interrupted" in str(stack.status(code=None)["problems"])
        importing(stack, "--cut-over")
        shop.goes_on(1)
        assert shop.lost(admin(stack)) == set()
        assert sql(admin(stack), "SELECT n FROM late") == 7
        assert not sql(admin(stack), "SELECT pg_has_role('visitor', 'tenant', 'MEMBER')")
        assert "is not finished" in stack.run("upgrade", str(stack.file), "--check", code=1).stderr
        _a_return_overwrites_nothing_unasked(old, stack)
        for words in ("while writes go on", "close"):
            _kill_at(stack, words, "--back")
        importing(stack, "--back")
        shop.goes_on(0)
        assert shop.lost(old.uri()) == set()
        assert sql(old.uri(), LEFT_IN_SOURCE) == []


def _kill_at(stack: Stack, words: str, *flags: str, leader: str = "") -> None:
    """Kill pgstead, or else that leader, when pgstead says these words."""
    with stack.start("import", str(stack.file), "--yes", *flags) as process:
        assert process.stderr
        said = [""]
        while words not in said[-1]:
            said.append(process.stderr.readline())
            assert said[-1], "".join(said)
        if not leader:
            process.kill()
            return
        kill(stack, leader)
        assert_no_crash(process.communicate()[1])
        assert process.returncode == 1


def _the_leader_dies_during_the_copy(old: Source, stack: Stack) -> None:
    sql(old.application, "COMMENT ON TABLE ledger IS 'so that it is copied again'")
    _kill_at(stack, f"{DATABASE}: restore rows", leader=stack.leader())
    stack.up()
    importing(stack)


def _a_new_table_stops_the_cut_over(old: Source, stack: Stack) -> None:
    sql(old.application, "CREATE TABLE late AS SELECT 6 AS n; UPDATE late SET n = 7")
    assert "lacks the source's new tables public.late" in str(stack.status(code=1)["problems"])
    assert "table public.late" in importing(stack, "--cut-over", code=1)
    assert "copied again" in importing(stack)


def _a_lost_row_stops_the_cut_over(stack: Stack) -> None:
    sql(admin(stack), "UPDATE copied SET what = 'other' WHERE id = 77", the_copy(stack))
    assert "the rows of public.copied differ" in importing(stack, "--cut-over", code=1)
    assert "copied again" in importing(stack)


def _a_stalled_copy_is_named(stack: Stack) -> None:
    name = the_copy(stack)
    sql(
        admin(stack),
        f"SET session_replication_role = replica; ALTER SUBSCRIPTION {name} DISABLE",
        name,
    )
    eventually(lambda: "has stalled; the source keeps" in str(stack.status()["problems"]), 60)
    assert "copied again" not in importing(stack)


def _a_client_without_a_password_stops_the_cut_over(old: Source, stack: Stack) -> None:
    sql(old.uri(), "CREATE ROLE visitor LOGIN PASSWORD 'unseen' IN ROLE tenant ROLE admin")
    with psycopg.connect(old.uri("visitor", "unseen"), dbname=DATABASE):
        assert "pgstead up`: admin, visitor" in importing(stack, "--check")
        assert "no password here: visitor" in importing(stack, "--cut-over", code=1)
    assert sql(admin(stack), "SELECT pg_has_role('visitor', 'tenant', 'MEMBER')", "postgres")
    assert "cannot log in here: admin, visitor" in str(stack.status()["imports"])
    sql(old.uri(), "REVOKE tenant FROM visitor")


def _a_failed_cut_over_opens_the_source(old: Source, stack: Stack, shop: Shop) -> None:
    asked = "SET session_replication_role = replica; ALTER TABLE emptied ADD COLUMN more int"
    sql(admin(stack), asked, the_copy(stack))
    said = importing(stack, "--cut-over", code=1)
    assert "serves again" in said
    assert "columns of public.emptied" in said
    shop.goes_on(0)
    eventually(lambda: str(stack.status()["imports"]).count("following") == 2, 60)
    assert "copied again" in importing(stack)


def _a_return_overwrites_nothing_unasked(old: Source, stack: Stack) -> None:
    setting = f"ALTER DATABASE {DATABASE} {{}} default_transaction_read_only"
    sql(old.uri(), setting.format("RESET"), "postgres")
    assert "was opened for writes" in importing(stack, "--back", code=1)
    sql(old.uri(), f"{setting.format('SET')} = on", "postgres")
    adding = "ALTER TABLE late ADD COLUMN more int"
    sql(application(stack), adding)
    assert "columns of public.late" in importing(stack, "--back", code=1)
    sql(old.uri(), f"ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true", "postgres")
    sql(old.login, f"BEGIN READ WRITE; {adding}; COMMIT")


@pytest.mark.exhaustive
def test_a_source_that_cannot_replicate_is_dumped_and_an_import_can_be_undone(
    own_folder: Path,
) -> None:
    with both_sides(own_folder) as (old, stack):
        before = contents(old.uri())
        importing(stack, "--database", f"{DATABASE}=other")
        _rows_lost_just_before_the_opening_are_noticed(old, stack)
        stack.run("stop", str(stack.file), "--yes")
        assert "waits for the stack to have a leader" in str(stack.status()["problems"])
        stack.run("start", str(stack.file))
        assert "other options" in importing(stack, "--offline", code=2)
        assert "still serves" in importing(stack, "--finish", code=1)
        assert "undone" in importing(stack, "--back")
        assert differences(before, contents(old.uri())) == []
        assert sql(admin(stack), "SELECT to_regrole('tenant')") is None
        sql(old.uri(), "ALTER ROLE admin NOREPLICATION")
        sql(admin(stack), "CREATE ROLE admin LOGIN", "postgres")  # as an earlier import leaves it
        assert "the login needs REPLICATION" in importing(stack)
        assert "cannot log in here: admin" in str(stack.status()["imports"])
        assert sql(old.uri(), LEFT_IN_SOURCE) == []
        _change_what_is_not_followed(old.application, "before")
        sql(old.application, "DELETE FROM orders WHERE id % 7 = 0; DELETE FROM keyless WHERE n = 4")
        sql(old.uri(), "REFRESH MATERIALIZED VIEW takings")
        importing(stack, "--cut-over")
        assert "stays closed" in importing(stack, "--finish")
        assert unequal(old, stack) == []
        stack.up()
        stack.becomes_whole()


def _rows_lost_just_before_the_opening_are_noticed(old: Source, stack: Stack) -> None:
    def take_the_name(line: str) -> None:
        if line.startswith("close"):
            sql(admin(stack), "CREATE DATABASE other", "postgres")

    home = patch.dict(os.environ, HOME=str(stack.folder / "home"))
    with home, pytest.raises(PgsteadError, match="already exists"):
        steps.cut_over(stack.file, accept=lambda _: True, say=take_the_name)
    stack.run("switchover", str(stack.file), "--yes")
    name = the_copy(stack)
    sql(admin(stack), f"ALTER DATABASE {name} ALLOW_CONNECTIONS true", "postgres")
    sql(admin(stack), "BEGIN READ WRITE; DELETE FROM keyless WHERE n = 4; COMMIT", name)
    assert "rows of public.keyless differ" in importing(stack, "--cut-over", code=1)
    assert sql(old.application, "SHOW transaction_read_only") == "off"


@pytest.mark.exhaustive
def test_a_superuser_brings_passwords_into_a_standalone_server(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    with source(own_folder, OLD / "bin") as old, stack_in(own_folder, "t-import") as stack:
        old.fill()
        server = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
        stack.write(certificate_authorities={"own": {}}, modules={"db": server})
        stack.up()
        stack.environment["PGSTEAD_SOURCE"] = old.uri()
        importing(stack)
        stack.run("stop", str(stack.file), "--yes")
        assert "is stopped" in importing(stack, "--cut-over", code=1)
        stack.run("start", str(stack.file))
        importing(stack, "--cut-over")
        login = make_conninfo(admin(stack), user="shopkeeper", password="of the shopkeeper")
        assert sql(login, "SELECT count(*) FROM staging") == 200
        importing(stack, "--finish")
        assert [one for one in unequal(old, stack) if "takings" not in one] == []
        assert stack.plan() == {}
