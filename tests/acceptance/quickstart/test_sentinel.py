"""A leader that is dead or frozen is fenced; one that Patroni guards is left alone."""

import json
import signal
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psutil
import psycopg
import pytest

from pgstead.clients.etcd import EtcdClient, EtcdError, encoded
from pgstead.engine.state.lock import lock
from pgstead.operations.session import Session
from pgstead.operations.status import sentinel_events
from pgstead.waiting import wait
from support.ledger import writing
from support.members import members, session_of
from support.processes import those
from support.stack import QUICKSTART, Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]


@pytest.fixture
def session(stack: Stack) -> Iterator[Session]:
    with session_of(stack) as opened:
        yield opened


def events(stack: Stack) -> list[str]:
    """What was decided and done, the oldest first."""
    found: list[dict[str, Any]] = stack.json("sentinel", str(stack.file), "--events", "-n", "10000")
    return [one["text"] for one in found if one["kind"] in ("decided", "done", "failed")]


def other_leads(stack: Stack, former: str) -> bool:
    return any(role == "leader" for name, role in stack.roles().items() if name != former)


def fenced(stack: Stack, session: Session, leader: str, strike: str) -> None:
    """Break the leader; another leads, no row is lost, and it comes back as a standby.

    Without a sentinel nobody would start it again.
    """
    platform = session.platform
    before, back = len(events(stack)), f"{leader} is running again"
    restarts = told(session, back)
    with writing(stack.dsn()) as ledger:
        wait(lambda: len(ledger.acknowledged) > 10, deadline=120, what="rows")
        boot = platform.power(leader).boot
        if strike == "dead":
            platform.power_off(leader, boot)
        else:
            platform.breaking().freeze(leader, boot)
        seen = len(ledger.acknowledged)
        wait(lambda: len(ledger.acknowledged) > seen + 10, deadline=120, what="more rows")
    assert other_leads(stack, leader)
    stack.becomes_whole()
    assert stack.roles()[leader] == "quorum standby"
    wait(lambda: told(session, back) > restarts, deadline=120, what="the sentinel's last event")
    said = events(stack)[before:]
    assert f"{leader} lost the leader's key" in said
    assert back in said
    log = stack.run("logs", str(stack.file), "sentinel", "--since", "1h").stdout
    assert f"done: {leader} lost the leader's key" in log
    if strike == "frozen":  # one that is slow to die may be powered off, too
        assert f"{leader} is off" in said


def test_up_has_started_it_with_an_etcd_user_that_can_do_no_more_than_it_must(
    stack: Stack, session: Session
) -> None:
    assert stack.status()["members"][-1]["role"] == "sentinel"
    assert stack.plan() == {}
    password = session.materials.password("etcd-sentinel")
    etcd = members(stack).etcd
    user = EtcdClient(etcd.endpoints, etcd.tls, "sentinel", password)
    prefix = f"/service/{stack.name}/"
    assert f"{prefix}leader" in {one.key for one in user.range(prefix)}
    for key in (f"{prefix}sync", f"{prefix}leader2", "/pgstead/sentinel/other/acting"):
        with pytest.raises(EtcdError, match="permission denied"):
            user.call("/v3/kv/put", {"key": encoded(key), "value": encoded("x")})
    with pytest.raises(EtcdError, match="permission denied"):
        user.range("/")


@pytest.mark.exhaustive
def test_one_that_etcd_shuts_out_is_a_problem_until_up_repairs_that(stack: Stack) -> None:
    members(stack).etcd.user_change_password("sentinel", "changed-by-hand")
    (problem,) = wait(lambda: stack.status()["problems"] or None, deadline=120, what="a problem")
    assert problem.startswith("sentinel runs, but cannot use etcd")
    stack.up()
    stack.becomes_whole()


@pytest.mark.exhaustive
def test_a_leader_whose_machine_is_dead(stack: Stack, session: Session) -> None:
    fenced(stack, session, stack.leader(), "dead")


@pytest.mark.exhaustive
def test_a_leader_that_is_frozen(stack: Stack, session: Session) -> None:
    stack.run("switchover", str(stack.file), "--yes")  # which leaves traces in etcd
    stack.becomes_whole()
    fenced(stack, session, stack.leader(), "frozen")


@pytest.mark.exhaustive
def test_a_standby_that_lacks_megabytes_nobody_was_told_of_takes_over(
    stack: Stack, session: Session
) -> None:
    """A load is on its way, where Patroni by itself lets a standby lack 1 MiB.

    Of these 20 MB it has what waited in sockets.
    """
    leader, etcd = stack.leader(), members(stack).etcd
    back = f"{leader} is running again"
    restarts = told(session, back)
    with psycopg.connect(stack.dsn()) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS load (id bigint)")
        connection.commit()
        receivers = those(stack.processes(), lambda one: "walreceiver" in "".join(one.cmdline()))
        assert receivers
        for one in receivers:
            one.suspend()
        try:  # before the leader gives the standby up, and another rule counts
            connection.execute("INSERT INTO load SELECT generate_series(1, 300000)")
            row = connection.execute("SELECT pg_current_wal_lsn() - '0/0'::pg_lsn").fetchone()
            assert row
            wait(
                lambda: last_told(stack, etcd) >= int(row[0]),
                deadline=120,
                what="the leader to tell",
            )
            session.platform.power_off(leader, session.platform.power(leader).boot)
        finally:
            for one in those(receivers, psutil.Process.is_running):
                one.resume()
        with suppress(psycopg.Error):
            connection.rollback()
    wait(lambda: other_leads(stack, leader), deadline=120, what="another to lead", interval=(1, 2))
    stack.becomes_whole()
    wait(lambda: told(session, back) > restarts, deadline=120, what="the sentinel's last event")
    took_over_at = members(stack).api(stack.leader()).history()[-1].lsn
    assert int(row[0]) - took_over_at > 2**20


def last_told(stack: Stack, etcd: EtcdClient) -> int:
    """How far the leader was, as it noted in etcd."""
    (status,) = etcd.range(f"/service/{stack.name}/status")
    return int(json.loads(status.value)["optime"])


@pytest.mark.exhaustive
def test_of_two_one_acts_and_when_it_hangs_the_other_takes_over(
    stack: Stack, session: Session
) -> None:
    first, leader = sentinel(stack), stack.leader()
    watching = f"watches {stack.name}"
    before = told(session, watching)
    second = stack.start("sentinel", str(stack.file))
    try:
        wait(lambda: told(session, watching) > before, deadline=120, what="the second sentinel")
        lost, back = f"{leader} lost the leader's key", f"{leader} is running again"
        seen = told(session, lost), told(session, back)
        first.suspend()  # while it is the one that acts
        session.platform.power_off(leader, session.platform.power(leader).boot)
        wait(lambda: told(session, lost) > seen[0], deadline=120, what="the fencing")
        first.resume()
        stack.becomes_whole(120)
        wait(lambda: told(session, back) > seen[1], deadline=120, what="the sentinel to say so")
        assert other_leads(stack, leader)
        assert (told(session, lost), told(session, back)) == (seen[0] + 1, seen[1] + 1)
    finally:
        first.resume()
        second.send_signal(signal.SIGINT)
        second.communicate(timeout=60)


def told(session: Session, end: str) -> int:
    """How many events of the stack's sentinels end with those words."""
    return sum(one.text.endswith(end) for one in sentinel_events.events(session, 10_000))


@pytest.mark.exhaustive
def test_nothing_is_done_while_patroni_is_paused_or_a_command_works(
    stack: Stack, session: Session
) -> None:
    leader = stack.leader()
    found = members(stack)
    before = events(stack)
    found.api(leader).patch_config({"pause": True})
    wait(lambda: found.api(leader).status().paused, deadline=120, what="the pause")
    session.platform.power_off(leader, session.platform.power(leader).boot)
    wait(
        lambda: "paused" in last(stack),
        deadline=120,
        what="the sentinel to say so",
        interval=(1, 2),
    )
    assert not other_leads(stack, leader)
    with lock(session.state, "test"):
        session.platform.start(leader)
    standby = next(name for name in stack.roles() if name != leader)
    assert events(stack) == before
    found.api(standby).patch_config({"pause": None})
    stack.becomes_whole()


def last(stack: Stack) -> str:
    said = stack.json("sentinel", str(stack.file), "--events", "-n", "1")
    return str(said[-1]["text"]) if said else ""


@pytest.mark.exhaustive
def test_one_that_was_killed_is_back_and_one_that_is_not_wanted_goes(stack: Stack) -> None:
    process = sentinel(stack)
    process.send_signal(signal.SIGKILL)
    process.wait(60)
    wait(lambda: sentinel(stack).pid != process.pid, deadline=120, what="another")
    stack.write(QUICKSTART, sentinel={"enabled": False})
    stack.up()
    assert [one["role"] for one in stack.status()["members"]].count("sentinel") == 0
    assert not sentinels(stack)
    stack.write(QUICKSTART)
    stack.up()
    assert sentinel(stack)


def sentinel(stack: Stack) -> psutil.Process:
    return wait(
        lambda: next(iter(sentinels(stack)), None), deadline=120, what="the sentinel's process"
    )


def sentinels(stack: Stack) -> list[psutil.Process]:
    return those(stack.processes(), lambda one: "pgstead.sentinel" in one.cmdline())
