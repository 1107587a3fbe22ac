"""What is made of the servers' answers: safe texts, the tree of locks, samples, unused indexes."""

import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from pgstead.clusters.inspection import activity, queries, tables, texts
from pgstead.clusters.inspection.activity import Activity, Backend, Prepared, ServerActivity
from pgstead.clusters.inspection.queries import Costs, Counters, Key
from pgstead.clusters.inspection.servers import Server, ask_servers
from pgstead.clusters.inspection.tables import Contents, DatabaseSize, Stored
from pgstead.errors import ClientError, SpecError
from pgstead.operations.monitoring import inspection

NOW = datetime(2026, 5, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER ROLE x PASSWORD 'sesame'",
        "create user x with encrypted password /* new */ $q$sesame$q$ login",
        "do $$ begin execute format('alter role x password %L', 'sesame'); end $$",
        "create user mapping for x server y options (user 'u', password 'sesame')",
        "create subscription s connection 'host=a password=''open sesame''' publication p",
        "select dblink('postgresql://u:sesame@host/db', 'select 1')",
        "select connect('host=a password=sesame')",
        "select connect('postgresql://u:sesame",
        "update users set password = 'it''s sesame' where id = 1",
        "update users set \"password\" = E'it\\'s sesame'",
        "update users set password='cut off at sesame",
        """insert into log values ('{"password": "open sesame"}')""",
    ],
)
def test_passwords_are_hidden(statement: str) -> None:
    assert "sesame" not in texts.statement(statement.encode())


@pytest.mark.parametrize(
    "statement",
    [
        "select password from users where name = 'anna'",
        "select value from settings where key = 'password' and owner = 'anna'",
        "update users set password=$1 where id = $2",
        "select *\n\tfrom pages where url = 'https://example.org:8443/a'",
        "select * from pages where url = 'https://example.org:8443'",
    ],
)
def test_other_statements_stay_whole(statement: str) -> None:
    assert texts.statement(statement.encode()) == statement


def test_any_bytes_become_printable() -> None:
    assert texts.name(b"caf\xe9", b"LATIN1") == texts.name(b"caf\xe9", b"WIN1252") == "café"
    assert texts.name(b"caf\xe9\n", b"SQL_ASCII") == "caf\\xe9\\n"
    assert texts.statement("\x1b[2J\r\x9b\u202e".encode()) == "\\x1b[2J\\r\\x9b\\u202e"


def server(*sessions: Backend, prepared: tuple[Prepared, ...] = ()) -> ServerActivity:
    return ServerActivity("db", "leader", NOW, len(sessions), 97, 0, sessions, prepared)


def session(pid: int, *blockers: int, **more: Any) -> Backend:
    return Backend("db", pid, blocked_by=blockers, **{"state": "active", **more})


def drawn(seen: ServerActivity) -> list[tuple[str, int, int, str]]:
    return [(one.label, len(one.last), one.blocks, one.remark) for one in activity.tree(seen)]


def test_a_session_with_several_blockers_is_shown_once() -> None:
    seen = server(session(9), session(1), session(2), session(3, 1, 2), session(4, 3, 77))
    assert drawn(seen) == [
        ("1", 0, 2, ""),
        ("3", 1, 0, "also behind 2"),
        ("4", 2, 0, ""),
        ("2", 0, 2, ""),
        ("9", 0, 0, ""),
    ]


def test_a_cycle_has_its_root_within_it() -> None:
    assert drawn(server(session(3, 2), session(1, 2), session(2, 1))) == [
        ("2", 0, 2, "in a cycle with 1"),
        ("3", 1, 0, ""),
        ("1", 1, 0, ""),
    ]


def test_a_chain_may_be_longer_than_pythons_stack() -> None:
    seen = server(*(session(pid, pid - 1) for pid in range(1, 1500)))
    assert len(activity.tree(seen)) == 1499


def test_blockers_are_kept_whatever_they_are() -> None:
    seen = server(
        session(1, state="idle", database="other"),
        session(2, 1, own=True, database="other"),
        session(3, 2, database="app", blocked_by_prepared=("a",)),
        session(4, state="idle", database="app"),
        session(5, database="other"),
        prepared=(Prepared("a", "x", "other", 1), Prepared("b", "x", "other", 1)),
    )
    kept = activity.narrowed(seen, "app", everything=False)
    assert [one.pid for one in kept.sessions] == [1, 2, 3]
    assert [one.name for one in kept.prepared] == ["a"]


@pytest.mark.parametrize(
    ("blocker", "lock", "end"),
    [
        (session(1), "a row", "--cancel 1"),
        (session(1), activity.ADVISORY, "--terminate 1"),
        (session(1, state="idle in transaction"), "a row", "--terminate 1"),
        (session(1, own=True), "a row", ""),
        (session(1, wait_event="IPC:SyncRep"), "a row", ""),
        (session(1, kind="autovacuum", statement="VACUUM t (to prevent wraparound)"), "t", ""),
    ],
)
def test_the_advice_frees_the_lock(blocker: Backend, lock: str, end: str) -> None:
    branches = activity.tree(server(blocker, session(2, 1, lock=lock)))
    assert activity.advice(branches, Path("a.yaml"))[1].partition("--machine db ")[2] == end


def test_a_process_id_on_two_servers_needs_the_machine() -> None:
    both = Activity((server(session(1)), server(replace(session(1), machine="other"))))
    with (
        mock.patch.object(inspection, "activity", return_value=both),
        pytest.raises(SpecError, match="db and other each have a process 1"),
    ):
        inspection.terminate(mock.Mock(), 1, accept=lambda _: True)


def test_a_server_that_freezes_or_fails_is_left_out() -> None:
    thawed = threading.Event()

    def ask(one: Server) -> int:
        if one.machine == "frozen":
            thawed.wait()
        if one.machine == "down":
            raise ClientError("postgresql://u@h:1/d: connection failed: Connection refused")
        return 1

    servers = [Server(name, mock.Mock(), mock.Mock()) for name in ("frozen", "down", "well")]
    answers, missing = ask_servers(servers, ask, 1)
    thawed.set()
    assert answers == {"well": 1}
    assert [one.reason for one in missing] == ["no answer within 1 s", "Connection refused"]
    with pytest.raises(ClientError, match="no PostgreSQL server answers"):
        ask_servers(servers[1:2], ask, 1)


def counters(since: datetime = NOW, **calls: int) -> Counters:
    keys = {name: Key(b"app", b"app", ord(name), nested=False) for name in calls}
    costs = {keys[name]: Costs(n, 10.0 * n, n, 0, 0, 0, 0) for name, n in calls.items()}
    return Counters(costs, {key: name.encode() for name, key in keys.items()}, since=since)


def calls(found: Counters) -> dict[str, int]:
    seen = queries.ranked({"db": found}, order="time", limit=9, database=None, everything=False)
    return {one.statement: one.calls for one in seen.statements}


def test_a_sample_survives_counters_that_begin_anew() -> None:
    before = counters(a=10, b=10, c=10, d=10)
    after = counters(a=15, b=10, c=2, e=1)
    assert calls(queries.between(before, after)) == {"a": 5, "c": 2, "e": 1}
    reset = queries.between(before, counters(NOW + timedelta(seconds=1), a=15))
    assert calls(reset) == {"a": 15}
    assert "reset" in reset.note


def stored(*, standby: bool, days: int, **contents: Any) -> Stored:
    found = Contents(DatabaseSize("a", "app", 0), NOW - timedelta(days), **contents)
    return Stored(standby, NOW, 0, {5: found})


def test_an_index_is_unused_by_the_word_of_every_member() -> None:
    answers = {
        "a": stored(standby=False, days=90, unused={1: ("one", "t", 8), 2: ("two", "t", 8)}),
        "b": stored(standby=True, days=3, used=frozenset({1})),
    }
    seen = tables.combined([("a", "b")], answers, order="size", limit=9)
    assert [(one.name, one.since) for one in seen.unused_indexes] == [("two", NOW - timedelta(3))]
    assert "only counted for 3 d" in tables.caution(seen)
    seen = tables.combined([("a", "b", "c")], answers, order="size", limit=9)
    assert not seen.unused_indexes
    assert seen.notes == ("indexes are not called unused without an answer from c",)
