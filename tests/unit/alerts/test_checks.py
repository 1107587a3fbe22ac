"""The limits of the checks, and how a server's databases are visited."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.agent.alerts.news import Known, remembered
from pgstead.agent.health import queries
from pgstead.agent.health.checks import (
    CheckedServer,
    checks_failed,
    pooler_findings,
    server_findings,
    shown_name,
)
from pgstead.agent.health.finding import NOTICE, about
from pgstead.agent.health.queries import ServerReader, SqlAsker

GB, MILLION = 2**30, 10**6
SETTINGS = {
    "max_connections": "100",
    "superuser_reserved_connections": "3",
    "reserved_connections": "0",
    "autovacuum": "on",
    "track_counts": "on",
    "autovacuum_freeze_max_age": "200000000",
    "autovacuum_multixact_freeze_max_age": "400000000",
    "recovery_min_apply_delay": "0",
}
LISTS = ("users", "sessions", "waits", "prepared", "roles", "checksums", "slots", "temporary")


def database(name: str = "app", **other: object) -> dict[str, object]:
    usual = {"owner": "app", "most": -1, "age": 0, "mxid_age": 0, "used": True, "locked": False}
    return {"name": name, **usual, "read_only": None, **other}


def with_tables(count: int) -> dict[str, object]:
    contents = {"app": {"indexes": [], "sequences": [], "dump_locks": count}}
    return {"contents": contents, "lock_room": {"each": 64, "processes": 121}}


def session(pid: int = 7, **other: object) -> dict[str, object]:
    who = {"pid": pid, "client": True, "role": "app", "database": "app", "application": ""}
    return {**who, "state": "active", "wait_event": None, "open": 2, "since": 2, "age": 0, **other}


def idle(seconds: int, **other: object) -> dict[str, object]:
    return session(**{"state": "idle in transaction", "open": seconds, "since": seconds, **other})


def waiting(pid: int, *blockers: int, **other: object) -> dict[str, object]:
    lock = {"locktype": "relation", "mode": "AccessShareLock", "seconds": 90, "login": False}
    return {"pid": pid, "blockers": list(blockers), **lock, **other}


def slot(kept: float = 0, **other: object) -> dict[str, object]:
    usual = {"name": "cdc", "logical": True, "active": False, "lost": False, "safe": None, "age": 0}
    return {**usual, "kept": kept, **other}


def subscribed(**other: object) -> dict[str, object]:
    who = {"name": "feed", "database": "app", "slot": "feed", "mark": "pgstead_whole_7_1"}
    state = {"enabled": True, "receives": True, "errors": None, "failed_over": False}
    return {"subscriptions": [{**who, **state, "commit": "on", "synchronous": True, **other}]}


def users(count: int) -> list[dict[str, object]]:
    return [{"role": "app", "database": "app", "count": count, "idle": 0}]


def facts(**other: Any) -> dict[str, Any]:
    usual = {"standby": False, "read_only": None, "member_files": 1, "contents": {}}
    usual |= {"subscribes": False, "subscriptions": [], "import_outage": None, "replay": None}
    usual |= {"collations": {"differing": {}, "unseen": []}}
    settings = {**SETTINGS, **other.pop("settings", {})}
    empty: dict[str, Any] = {one: [] for one in LISTS}
    return {**empty, **usual, "databases": [database()], "settings": settings, **other}


def found(**other: Any) -> list[str]:
    said = server_findings(CheckedServer("db", facts(**other), "shop.yaml", free=10 * GB))
    return [f"{'note' if one.severity is NOTICE else 'problem'} {one}" for one in said]


LAGGING = {"standby": True, "replay": {"behind": GB, "seconds": 600}}


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"users": users(8), "logins": 80}, "problem db: 80 of 97 connections are held by"),
        ({"anyone_acknowledges": True}, "problem db: any receiver of WAL may acknowledge"),
        ({"namesakes": ["db2"]}, "problem db: another receiver of WAL has the name of the member"),
        ({"archive_overrides": ["archive_mode"]}, "problem db: archive_mode was changed by hand"),
        ({"unsafe_overrides": ["fsync = off"]}, "problem db: ALTER SYSTEM has set fsync = off"),
        ({"users": users(88)}, "problem db: 88 of 97 connections are in use"),
        (
            {"users": users(1), "roles": [{"name": "app", "most": 1, "valid": None}]},
            "note db: role",
        ),
        ({"roles": [{"name": "app", "most": -1, "valid": 2e5}]}, "note db: the password of role"),
        ({"waits": [waiting(1, 7, locktype="advisory")]}, "note db: session 1 is blocked"),
        ({"sessions": [idle(7200)]}, "problem db: session 7"),
        ({"sessions": [idle(7200, application="pg_dump")]}, "note db: session 7"),
        ({"sessions": [idle(7200, since=2)]}, "note db: session 7"),
        ({"databases": [database(age=600 * MILLION)]}, "note db: database app has used 27 %"),
        ({"databases": [database(age=1100 * MILLION)]}, "problem db: database app has used 51 %"),
        ({"databases": [database(mxid_age=1100 * MILLION)]}, "problem db: database app has used"),
        ({"member_files": 70000}, "problem db: multixacts use 85 %"),
        ({"unusable": {"app": "could not load library"}}, "problem db: database app cannot be"),
        (
            {"contents": {"app": {"indexes": [], "sequences": [], "uninstalled": ["vector"]}}},
            "problem db: database app has 1 extension whose files are gone: vector",
        ),
        (with_tables(6000), "note db: database app has 6,000 tables, views"),
        (with_tables(8000), "problem db: database app has 8,000 tables, views"),
        ({"slots": [slot(3 * GB)]}, "problem db: replication slot cdc is inactive, and 3 GB"),
        ({"slots": [slot(3 * GB, active=True)]}, "note db: replication slot cdc is behind"),
        ({"slots": [slot(11 * GB, active=True)]}, "problem db: replication slot cdc is behind"),
        ({"slots": [slot(GB / 2, safe=GB / 8)]}, "problem db: replication slot cdc is inactive"),
        ({"slots": [slot(lost=True)]}, "problem db: replication slot cdc is invalid"),
        ({"slots": [slot(lost=True, logical=False)]}, "note db: replication slot cdc has lost"),
        ({"standby": True, "slots": [slot(lost=True)]}, "problem db: its copy of replication slot"),
        ({"temporary": [{"pid": 7, "size": 2 * GB}]}, "note db: temporary files take 2 GB"),
        ({"temporary": [{"pid": 7, "size": 11 * GB}]}, "problem db: temporary files take 11 GB"),
        (subscribed(commit="off"), "problem db: subscription feed of database app confirms rows"),
        (subscribed(failed_over=True), "problem db: subscription feed of database app may have"),
        (subscribed(receives=False), "problem db: subscription feed of database app cannot"),
        (subscribed(enabled=False), "note db: subscription feed of database app is disabled"),
        (subscribed(enabled=False, errors={"apply": 1}), "problem db: subscription feed"),
        (subscribed(name="pgstead_import", commit="off", receives=False), "problem db: subscr"),
        ({"import_outage": 120}, "problem db: an import closed its databases 2 minutes ago"),
        (LAGGING, "problem db: its replay of WAL is 10 minutes behind"),
    ],
)
def test_what_is_a_problem_and_what_a_note(given: dict[str, Any], words: str) -> None:
    (said,) = found(**given)
    assert said.startswith(words)


@pytest.mark.parametrize(
    "given",
    [
        {"users": users(80)},
        {"waits": [waiting(1, 7, seconds=50)]},
        {"sessions": [session(open=3000, since=3000), idle(3000, application="pg_dump")]},
        {"sessions": [session(wait_event="SyncRep")]},
        {"roles": [{"name": "closed", "most": -1, "valid": -1}]},
        {
            "databases": [database(age=1600 * MILLION)],
            "settings": {"autovacuum_freeze_max_age": "1500000000"},
        },
        {"slots": [slot(GB / 2), slot(lost=True, name="pgstead_fallback")]},
        {**LAGGING, "settings": {"recovery_min_apply_delay": "1h"}},
        {"standby": True, "replay": {"behind": 0, "seconds": 1e6}, "slots": [slot(3 * GB)]},
        {"standby": True, "slots": [slot(lost=True, logical=False)]},
        {"standby": True, "slots": [slot(lost=True, name="pgstead_fallback")]},
    ],
)
def test_a_busy_or_an_idle_server_is_healthy(given: dict[str, Any]) -> None:
    assert found(**given) == []


@pytest.mark.parametrize("standby", [True, False])
@pytest.mark.parametrize("replay", [LAGGING["replay"], None])
@pytest.mark.parametrize("kept", [3 * GB, None])
def test_a_server_that_is_promoted_while_it_answers_is_checked(
    *, standby: bool, replay: object, kept: float
) -> None:
    """Each of these facts is read at its own moment, so they may be those of different roles."""
    said = "".join(found(standby=standby, replay=replay, slots=[slot(kept)], users=users(97)))
    assert "all 97 connections are in use" in said
    assert ("its replay of WAL" in said) == bool(standby and replay)
    assert ("replication slot cdc" in said) == bool(kept and not standby)


def test_the_session_that_most_others_wait_for_is_named_even_through_a_short_wait() -> None:
    waits = [waiting(1, 3), waiting(2, 3), waiting(3, 7, seconds=5), waiting(4, 8)]
    (said,) = found(waits=waits, sessions=[session(7), session(8)])
    assert "3 sessions are blocked for up to 2 minutes by session 7 (role app," in said
    (said,) = found(waits=[waiting(1, 2), waiting(2, 1)])
    assert said.endswith("`pgstead inspect activity shop.yaml` shows why")


@pytest.mark.parametrize(
    ("holder", "words"),
    [
        ({"slots": [slot(age=2000 * MILLION)]}, "replication slot cdc holds vacuum back"),
        ({"sessions": [session(age=2000 * MILLION)]}, "--terminate 7` ends it; then run VACUUM"),
        (
            {"prepared": [{"gid": "g", "database": "app", "age": 2000 * MILLION, "seconds": 1}]},
            "ROLLBACK PREPARED 'g' in database app",
        ),
        ({"sessions": [session(age=MILLION)]}, "wraparound; run VACUUM"),
    ],
)
def test_what_holds_vacuum_back_is_named(holder: dict[str, Any], words: str) -> None:
    (said,) = found(databases=[database(age=2146 * MILLION)], **holder)
    assert "has used 100 % of its transaction ids, and PostgreSQL refuses writes" in said
    assert words in said


def test_a_name_stays_one_line_of_text() -> None:
    assert shown_name('A "b"\n\x1b[2J<!here>') == '"A ""b""??[2J?!here?"'


def test_what_was_found_is_not_over_while_the_checks_fail() -> None:
    (problem,) = server_findings(CheckedServer("db", facts(users=users(97)), "shop.yaml"))
    memory = {about(problem): Known(problem, 0, due=True, told=60)}
    after = remembered(memory, [checks_failed("db", "timeout expired", "shop.yaml")], 600)
    assert not after[about(problem)].gone


def test_only_a_long_queue_at_the_pooler_is_a_problem() -> None:
    pool = {"database": "app", "user": "app", "cl_active": "40", "cl_waiting": "50"}
    assert pooler_findings("lb", [{**pool, "maxwait": "3"}], 1000, "f") == []
    queue, full = pooler_findings("lb", [{**pool, "maxwait": "12"}], 100, "f")
    assert queue.startswith("lb: 50 clients of role app and database app wait at the pooler")
    assert "90 of the 100 clients" in full
    (several,) = pooler_findings("lb", [{**pool, "maxwait": "12"}] * 2, 1000, "f")
    assert "2 pools have such waits" in str(several)
    (former,) = pooler_findings("lb", [], 100, "f", 12)
    assert "at a former process of the pooler for 12 s" in former


@pytest.mark.parametrize(("invalid", "looks"), [(["d03"], 6), ([f"d0{n}" for n in range(8)], 8)])
def test_many_databases_are_visited_in_turn(
    monkeypatch: pytest.MonkeyPatch, invalid: list[str], looks: int
) -> None:
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(
        queries, "time", SimpleNamespace(monotonic=lambda: clock.now, time=lambda: clock.now)
    )
    names = [f"d{one:02}" for one in range(40)]
    server = facts(databases=[*map(database, names), database("locked", locked=True)])
    visited: list[str] = []

    @contextmanager
    def opener(name: str) -> Iterator[SqlAsker]:
        clock.now += 0.125
        visited.append(name)
        answer = {**server, "last": None, "sequences": [], "indexes": ["i"] * (name in invalid)}
        answer |= {"exposed": [], "uninstalled": [], "dump_locks": 5}

        def ask(sql: str) -> str:
            if "AS libraries" in sql:
                listed = {"standby": False, "major": 17, "libraries": "", "databases": []}
                return json.dumps(listed).encode().hex()
            said = {"indexes": answer["indexes"]} if "indisvalid" in sql else answer
            return json.dumps({"uncopied": []} if "srsubstate" in sql else said).encode().hex()

        yield ask

    reader = ServerReader()
    reader.facts(opener)
    assert visited == ["postgres", *names[:16]]
    for _ in range(looks):
        visited.clear()
        clock.now += 60
        contents = reader.facts(opener)["contents"]
        assert visited[1] in invalid
    assert [name for name, one in contents.items() if one is None] == ["locked"]
    visited.clear()
    clock.now += 3600
    reader.facts(opener)
    assert len(visited) == 6, "those that it knows are visited a few at a time"

    # Another reader has no time for all, and borrows what the first has seen.
    server |= {"visited": reader.visited(), "now": clock.now + 60}
    server["visited"]["d39"] = (clock.now, {"indexes": ["repaired since"], "sequences": []})
    visited.clear()
    borrowed = ServerReader().facts(opener)
    assert ("d39" in visited, borrowed["contents"]["d39"]["indexes"]) == (
        True,
        ["i"] * ("d39" in invalid),
    )
    assert [name for name, seen in borrowed["contents"].items() if seen is None] == ["locked"]
    assert borrowed["ages"].keys() == set(names) - set(visited) != set()


@pytest.mark.parametrize(
    ("name", "said", "is_lasting"),
    [
        ("shop", "the database system is shutting down", False),
        ("shop", "the database system is in recovery mode", False),
        ("caf\ufffd", "database does not exist", False),
        ("max_wal_senders", 'database "max_wal_senders" does not exist', True),
    ],
)
def test_a_refusal_counts_if_it_lasts_and_applications_get_it_too(
    monkeypatch: pytest.MonkeyPatch, name: str, said: str, *, is_lasting: bool
) -> None:
    databases = {"databases": [{"name": name, "locked": False}]}
    monkeypatch.setattr(queries, "_document", lambda *_: databases)

    @contextmanager
    def opener(database: str) -> Iterator[SqlAsker]:
        if database == name:
            raise OSError(f"FATAL:  {said}")
        yield str

    assert queries._lasting_refusal(opener, name) == said * is_lasting
