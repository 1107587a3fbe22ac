"""The agents' samples: an incident is found afterwards, and a sampler's trouble stays its own."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from pgstead import agent
from pgstead.agent.activity.copies import Copier, copy_of
from pgstead.agent.activity.figures import PoolerReader
from pgstead.agent.activity.literals import whole_texts
from pgstead.agent.activity.periods import Period, joined_key, names_in
from pgstead.agent.activity.sessions import SessionSampler
from pgstead.agent.activity.task import SAMPLER_PROCESS
from pgstead.agent.activity.totals import TotalsReader
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import member_from
from pgstead.agent.guests.processes import fields
from pgstead.waiting import wait
from support import chromium
from support.members import opened, processes
from support.stack import Stack
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

Connect = Callable[..., psycopg.Connection[Any]]

SECRET = "4111-1111"


@pytest.fixture
def connect(stack: Stack) -> Iterator[Connect]:
    dsn = stack.dsn()
    with ExitStack() as ending:

        def new(application: str, *statements: str) -> psycopg.Connection[Any]:
            connection = psycopg.connect(dsn, autocommit=True, application_name=application)
            ending.callback(connection.close)
            for statement in statements:
                connection.execute(statement.encode())
            return connection

        new("setup", "create table if not exists sampled (note text)")
        yield new


def sampler_of(stack: Stack, machine: str) -> list[psutil.Process]:
    return [each for each in processes(stack, machine).values() if each.name() == SAMPLER_PROCESS]


def agent_settings(stack: Stack, machine: str) -> Any:
    return json.loads((stack.machine(machine) / "etc/pgstead-agent/settings.json").read_text())


def test_a_lock_is_found_afterwards_by_the_command_and_in_the_console(
    stack: Stack, connect: Connect
) -> None:
    leader = stack.leader()
    holder = connect("billing")
    pid = holder.execute("select pg_backend_pid()").fetchall()[0][0]
    holder.execute("begin")
    holder.execute(f"insert into sampled values ('{SECRET}') -- {SECRET}".encode())
    migration = connect("migrate", "begin")
    migration.pgconn.send_query(b"lock sampled")
    queued = "select from pg_locks where relation = 'sampled'::regclass and not granted"
    watcher = connect("watcher")
    wait(lambda: watcher.execute(queued).rowcount or None, deadline=30, what="the queue")
    connect("shop").pgconn.send_query(f"select from sampled where note = E'{SECRET}'".encode())
    with opened(stack) as library:
        wait(
            lambda: (
                any(
                    peak.blocker.waited > peak.blocker.client.seconds > 4
                    for peak in library.load(since="1 hour ago", machine=leader).peaks
                    if peak.blocker and peak.blocker.pid == pid
                )
                or None
            ),
            deadline=90,
            interval=(2, 2),
            what="the lock to be sampled",
        )
    holder.close()
    migration.close()

    blockers = stack.json("inspect", "load", "--at", "10 minutes ago")["blockers"]
    blocker = next(each for each in blockers if each["pid"] == pid and each["waited"] > 4)
    assert (blocker["machine"], blocker["state"]) == (leader, "idle in transaction")
    assert blocker["statement"] == "insert into sampled values (?)"
    assert (blocker["client"]["role"], blocker["client"]["application"]) == ("app", "billing")
    assert set(blocker["victims"]) == {"lock sampled", "select from sampled where note = ?"}
    assert blocker["in_between"] == ["lock sampled"]
    text = stack.run("inspect", "--at", "10 minutes ago").stdout
    assert f"session {pid}, idle in transaction, app@app billing: blocked up to 2" in text
    assert "Patroni" not in text
    assert "no samples from" in stack.run("inspect", "--since", "8d").stdout
    the_lock_is_found_without_the_leaders_own_samples(stack, leader, pid)
    if chromium.PROGRAM:
        a_range_is_chosen_in_the_console(stack, pid)


def the_lock_is_found_without_the_leaders_own_samples(stack: Stack, leader: str, pid: int) -> None:
    """The sampler goes on writing to its open file, which the command's user cannot read."""
    own = Path(agent_settings(stack, leader)["tasks"]["activity"]["file"])

    def from_the_copy() -> Any:
        own.chmod(0)
        try:
            load = stack.json("inspect", "load")
        finally:
            own.chmod(0o600)
        return load if any(each["pid"] == pid for each in load["blockers"]) else None

    load = wait(from_the_copy, deadline=120, interval=(5, 5), what="a standby's copy")
    assert {each["machine"] for each in load["blockers"] if each["pid"] == pid} == {leader}
    assert load["unanswered"] == []
    assert any(f"the samples of {leader} cannot be read" in note for note in load["notes"])


def a_range_is_chosen_in_the_console(stack: Stack, pid: int) -> None:
    console = stack.start("console", str(stack.file), "--port", "0")
    try:
        with chromium.chromium() as browser:
            page = browser.page()
            assert console.stdout
            page.open(console.stdout.readline().strip())
            page.click('a[href="load/"]')
            page.shows("#load-blockers", f"session {pid}")
            assert page.ask("document.querySelector('.areas .wait-Lock').getBBox().height") > 0
            box = page.ask("document.querySelector('.areas').getBoundingClientRect().toJSON()")
            for kind, share in (("Pressed", 0.01), ("Moved", 0.03), ("Released", 0.03)):
                place = {"x": box["x"] + share * box["width"], "y": box["y"] + 50}
                page.call("Input.dispatchMouseEvent", type=f"mouse{kind}", button="left", **place)
            wait(
                lambda: "since=" in (page.ask("location.search") or "") or None,
                deadline=30,
                what="the range",
            )
            page.shows("#load-chart", "Drag across")
            assert f"session {pid}" not in page.text("#load-blockers")
            assert page.errors == []
    finally:
        console.terminate()
        console.communicate(timeout=60)


def test_a_transaction_is_one_blocker_whatever_it_runs(stack: Stack, connect: Connect) -> None:
    member = member_from(agent_settings(stack, stack.leader())["member"])
    holder, total = connect("batch"), Period()
    with closing(SessionSampler(member)) as sampler:
        for _ in range(2):
            holder.execute("begin")
            holder.execute("lock sampled")
            connect("shop").pgconn.send_query(b"select from sampled")
            seen = wait(lambda: sampler.sample(0).blockers or None, deadline=30, what="the lock")
            total.add(Period(blockers=seen))
            for step in ("first", "second"):
                holder.execute(f"select 1 as {step}".encode())
                total.add(sampler.sample(0))
            holder.execute("commit")
    ((key, blocking),) = total.blockers.items()
    assert names_in(key)[1] == "lock sampled"
    assert (blocking.transactions, blocking.seconds) == (2, 6)
    assert {names_in(key)[1]: seconds for key, seconds in blocking.later.items()} == {
        "select ? as first": 2,
        "select ? as second": 2,
    }


def test_totals_queues_and_prepared_transactions_are_read(stack: Stack, connect: Connect) -> None:
    settings = agent_settings(stack, stack.leader())
    member = member_from(settings["member"])
    own = settings["tasks"]["activity"]
    totals = TotalsReader(member, own["databases"])
    client = connect("reports", "select pg_sleep(0.01), 'before'")
    assert totals.read().statements == {}
    for _ in range(3):
        client.execute(f"select pg_sleep(0.1), '{SECRET}'".encode())
    statements = totals.read().statements
    usage = statements["select pg_sleep(?), ?"]
    assert (usage.calls, usage.rows) == (3, 3)
    assert usage.microseconds >= 300_000
    assert not any("pg_is_in_recovery" in statement for statement in statements)  # Patroni's

    pooler = PoolerReader(member, own["poolers"][0])
    pooler.read()
    assert joined_key(own["poolers"][0]["machine"], "waited") in pooler.read().poolers

    holder = connect("holder", "begin", "lock sampled", "prepare transaction 'sampled'")
    try:
        connect("shop").pgconn.send_query(b"select from sampled")
        with closing(SessionSampler(member)) as sampler:
            blockers = wait(
                lambda: sampler.sample(0).blockers or None, deadline=30, what="the lock"
            )
    finally:
        holder.execute("rollback prepared 'sampled'")
    assert list(blockers) == [joined_key("prepared transaction", "", "app", "app", "")]


def test_a_sample_that_the_server_has_cut_belongs_to_its_totals(
    stack: Stack, connect: Connect
) -> None:
    settings = agent_settings(stack, stack.leader())
    member = member_from(settings["member"])
    totals = TotalsReader(member, settings["tasks"]["activity"]["databases"])
    totals.read()
    holder = connect("holder", "select pg_advisory_lock(66)")
    client = connect("reports")
    client.pgconn.send_query(f"select length('{'ä' * 600}'), pg_advisory_xact_lock(66)".encode())
    with closing(SessionSampler(member)) as sampler:
        (blocking,) = wait(
            lambda: sampler.sample(0).blockers or None, deadline=30, what="the lock"
        ).values()
    holder.close()
    while client.pgconn.get_result():
        pass
    assert whole_texts([*blocking.victims, *totals.read().statements]) == {
        "select length(? ...": "select length(?), pg_advisory_xact_lock(?)"
    }


def test_the_copying_goes_on_when_a_leader_freezes_in_its_query(
    stack: Stack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both peers are the leader. Only its first backend is stopped, so the cluster stays whole."""
    leader = stack.leader()
    peers = agent_settings(stack, leader)["tasks"]["activity"]["peers"]
    standby = agent_settings(stack, next(iter(peers)))
    address = standby["tasks"]["activity"]["peers"][leader]
    frozen: list[psutil.Process] = []
    log_in = SqlSession._open

    def log_in_and_freeze(session: SqlSession) -> None:
        log_in(session)
        if not frozen:
            frozen.append(psutil.Process(int(session.rows("select pg_backend_pid()")[0][0])))
            frozen[0].suspend()

    monkeypatch.setattr(SqlSession, "_open", log_in_and_freeze)
    file = str(tmp_path / "samples")
    copier = Copier(member_from(standby["member"]), file, {"frozen": address, "next": address})
    with closing(copier), ThreadPoolExecutor() as threads:
        try:
            threads.submit(copier.round).result(timeout=60)
        finally:
            frozen[0].resume()
    assert list(map(str, tmp_path.glob("*.copy"))) == [copy_of(file, "next")]


def test_a_hanging_disk_stops_the_sampler_and_not_the_agent(stack: Stack, tmp_path: Path) -> None:
    leader = stack.leader()
    (sampler,) = sampler_of(stack, leader)
    parent = sampler.parent()
    assert parent is not None
    assert "sqlite" not in Path(f"/proc/{parent.pid}/maps").read_text()
    tracer = [sys.executable, "-c", agent.source("drills/hanging_disk.py")]
    marker = str(tmp_path / "marker")
    data = agent_settings(stack, leader)["member"]["data"]
    subprocess.run([*tracer, "hold", marker, data, fields(sampler.pid)[2]], check=True)
    hung = datetime.now(UTC)
    with opened(stack) as library:

        def gap_seconds() -> float:
            (member,) = library.load(machine=leader).members
            gap = member.gaps[-1] if member.gaps else None
            return (gap.until - max(gap.since, hung)).total_seconds() if gap else 0

        try:
            # By then, etcd would have forgotten an agent that hung too.
            wait(lambda: gap_seconds() > 12 or None, deadline=90, interval=(2, 2), what="the gap")
            assert stack.status(code=0)["members"]
        finally:
            subprocess.run([*tracer, "release", marker], check=True)
        released = time.time()
        wait(
            lambda: (
                any(
                    point.sessions is not None and point.at.timestamp() > released - 5
                    for point in library.load(since="1 minute ago", machine=leader).curve
                )
                or None
            ),
            deadline=60,
            interval=(2, 2),
            what="new samples",
        )
    assert sampler_of(stack, leader) == [sampler]


@pytest.mark.exhaustive
def test_a_reload_leaves_one_sampler_and_the_stack_file_switches_it_off(stack: Stack) -> None:
    leader = stack.leader()
    (former,) = sampler_of(stack, leader)
    parent = former.parent()
    assert parent is not None
    parent.send_signal(signal.SIGHUP)
    wait(lambda: not psutil.pid_exists(former.pid) or None, deadline=30, what="the old sampler")
    wait(lambda: sampler_of(stack, leader) or None, deadline=30, what="the new sampler")
    try:
        require(stack, postgres={"agent": {"activity": False}})
        wait(lambda: not sampler_of(stack, leader) or None, deadline=30, what="its end")
        assert stack.json("inspect", "load")["members"][0]["sampled_seconds"]
    finally:
        require(stack, postgres={"agent": {"activity": True}})
    wait(lambda: sampler_of(stack, leader) or None, deadline=30, what="the sampler")
