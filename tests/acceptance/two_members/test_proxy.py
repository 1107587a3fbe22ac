"""The load balancer: where sessions are led, and when they are cut."""

import os
import re
import signal
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from pgstead.clients.patroni import PatroniClient
from support.members import eventually, mains, members, processes
from support.processes import suspended
from support.stack import Stack
from support.stalled_clients import stalled_clients

pytestmark = [pytest.mark.real, pytest.mark.timeout(400)]

DEADLINE = 60.0
KEPT = "keeping the sessions of"


def change(stack: Stack, key: str, settings: dict[str, Any]) -> None:
    """Add settings below a key of the stack file's `cluster`."""
    document = yaml.safe_load(stack.file.read_text())
    document["cluster"].setdefault(key, {}).update(settings)
    stack.file.write_text(yaml.safe_dump(document))


def log_from_now(stack: Stack) -> Callable[[], str]:
    """A function that gives what HAProxy has logged since this call.

    HAProxy repeats its warnings in lines such as `[WARNING] ...`, which are left out.
    """
    file = stack.machine("load-balancer-1") / "log/haproxy.log"
    start = len(file.read_text())
    return lambda: re.sub(r"(?m)^\[.*\n", "", file.read_text()[start:])


def state_file(stack: Stack) -> Path:
    configuration = (stack.machine("load-balancer-1") / "etc/haproxy/haproxy.cfg").read_text()
    states = re.search(r"server-state-file '?([^'\n]+)", configuration)
    assert states
    return Path(states[1])


def test_each_endpoint_has_its_servers(stack: Stack) -> None:
    leader = stack.leader()
    standby = next(name for name in stack.roles() if name != leader)
    found = members(stack)
    eventually(
        lambda: found.up("primary") == {leader} and found.up("read_only") == {standby}, DEADLINE
    )
    eventually(lambda: found.up("api") == {leader}, DEADLINE)


def test_checks_that_can_only_fail_are_suspended_until_the_leader_is_in_doubt(stack: Stack) -> None:
    leader = stack.leader()
    standby = next(name for name in stack.roles() if name != leader)
    proxy, needless = (
        members(stack).proxy,
        {("primary_checks", standby), ("read_only_checks", leader)},
    )

    def suspended_checks() -> set[tuple[str, str]]:
        checked = (server for server in proxy.servers() if server.proxy.endswith("_checks"))
        return {(server.proxy, server.name) for server in checked if not server.check}

    eventually(lambda: suspended_checks() == needless, DEADLINE)
    reload(stack)  # a check that stayed suspended through it would never run again
    eventually(lambda: suspended_checks() == needless, DEADLINE)
    with frozen(stack, leader, only="patroni"):
        eventually(lambda: not suspended_checks(), DEADLINE)


def test_the_api_endpoint_reaches_the_primarys(stack: Stack) -> None:
    found, leading = members(stack), stack.leader()
    eventually(lambda: found.up("api") == {leading}, DEADLINE)
    balancer = found.balancer
    assert balancer.api_port is not None
    client = PatroniClient(balancer.address, balancer.api_port, balancer.operator)
    assert client.leads()
    leader = client.cluster().leader
    assert leader is not None
    assert leader.name == leading


def first_byte(place: tuple[str, int], context: ssl.SSLContext) -> bytes:
    """What a server answers; with TLS 1.3 it refuses a client only now."""
    with (
        socket.create_connection(place, timeout=5) as plain,
        context.wrap_socket(plain, server_hostname=place[0]) as tls,
    ):
        tls.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return tls.recv(1)


def test_statistics_want_a_client_certificate(stack: Stack) -> None:
    balancer = members(stack).balancer
    context = ssl.create_default_context(cadata=balancer.operator.ca)
    place = (balancer.address, balancer.statistics_port or 0)
    with pytest.raises((ssl.SSLError, ConnectionError)):
        first_byte(place, context)
    assert members(stack).proxy.servers()


@contextmanager
def silent_api(stack: Stack, machine: str) -> Iterator[None]:
    """Patroni listens on another port, and its own accepts connections that nobody answers."""
    member, file = members(stack).postgres[machine], stack.machine(machine) / "etc/patroni/z.yml"

    def reload_patroni() -> None:
        for pid in mains(stack, machine, "patroni"):
            os.kill(pid, signal.SIGHUP)

    def takes_the_port() -> bool:
        with suppress(OSError):
            undo.enter_context(socket.create_server((member.address, member.api_port)))
            return True
        return False

    with ExitStack() as undo:
        file.write_text(f"restapi: {{listen: '{member.address}:{member.api_port + 1}'}}")
        undo.callback(reload_patroni)
        undo.callback(file.unlink)
        file.chmod(0o644)
        reload_patroni()
        eventually(takes_the_port, DEADLINE)
        yield


def test_idle_clients_silence_no_port(stack: Stack) -> None:
    """They are more than Patroni has workers, and than PostgreSQL has connections."""
    servers, dsn = members(stack), stack.dsn()
    balancer, leader = servers.balancer, servers.postgres[stack.leader()]
    assert balancer.api_port
    assert balancer.statistics_port
    for place in ((leader.address, leader.api_port), (balancer.address, balancer.api_port)):
        with stalled_clients(place, 600):
            assert PatroniClient(*place, balancer.operator).leads()
        with stalled_clients(place, 600, b"\x16"):  # the first byte of a TLS handshake
            eventually(PatroniClient(*place, balancer.operator).leads, 20)
    with stalled_clients((balancer.address, balancer.statistics_port), 600):
        assert servers.proxy.servers()
    with stalled_clients((balancer.address, balancer.port), 600), psycopg.connect(dsn) as session:
        session.execute("SELECT txid_current()")


def test_a_leader_with_a_silent_api_stays_while_it_has_its_lease(stack: Stack) -> None:
    name, dsn, logged = stack.leader(), stack.dsn(), log_from_now(stack)

    def takes_writes() -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(dsn) as new:
            return bool(new.execute("SELECT txid_current()").fetchone())
        return False

    with (
        psycopg.connect(dsn, autocommit=True) as session,
        silent_api(stack, name),
    ):
        eventually(lambda: f"{KEPT} {name}" in logged(), DEADLINE)
        logged = log_from_now(stack)
        session.execute("SELECT pg_sleep(20), txid_current()")  # longer than any grace period

        former = workers(stack)
        for pid in mains(stack, "load-balancer-1", "haproxy"):
            os.kill(pid, signal.SIGTERM)  # its supervisor starts it again, with all servers down
        eventually(lambda: not workers(stack) & former, DEADLINE)
        eventually(takes_writes, DEADLINE)
        assert f"primary_checks/{name} succeeded" not in logged()
    stack.becomes_whole()


def test_a_leader_that_answers_nothing_for_some_checks_keeps_its_sessions(stack: Stack) -> None:
    leader, logged = stack.leader(), log_from_now(stack)
    failed, down = f"primary_checks/{leader} failed", f"primary_checks/{leader} is DOWN"
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        with frozen(stack, leader):
            eventually(lambda: logged().count(failed) >= 4 or down in logged(), DEADLINE)
        session.execute("SELECT txid_current()")
    assert down not in logged(), logged()


def test_sessions_survive_reloads(stack: Stack) -> None:
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        session.execute("CREATE TABLE IF NOT EXISTS here (id int)")
        session.execute("BEGIN")
        session.execute("INSERT INTO here VALUES (1)")
        change(stack, "timings", {"idle": "20h"})
        assert set(stack.plan()) == {"machine.load-balancer-1"}
        stack.up()
        session.execute("COMMIT")


@pytest.mark.exhaustive
def test_a_new_haproxy_sends_no_client_to_a_server_that_it_has_not_checked(stack: Stack) -> None:
    """The standby's Patroni hangs, so that its first check takes seconds to fail."""
    leader = stack.leader()
    standby = next(name for name in stack.roles() if name != leader)
    in_recovery: list[bool] = []

    def ask() -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(dsn) as session:
            in_recovery.extend(row[0] for row in session.execute("SELECT pg_is_in_recovery()"))
        return len(in_recovery) >= 6

    dsn, before = make_conninfo(stack.dsn(), target_session_attrs="any"), workers(stack)
    with frozen(stack, standby, only="patroni"):
        for pid in mains(stack, "load-balancer-1", "haproxy"):
            os.kill(pid, signal.SIGSTOP)  # its supervisor starts it again once it has ended
            for worker in before:
                os.kill(worker, signal.SIGKILL)
            state_file(stack).unlink()  # as in a reboot
            os.kill(pid, signal.SIGKILL)
        eventually(lambda: not workers(stack) & before, DEADLINE)
        eventually(ask, DEADLINE)
    assert not any(in_recovery)


def reload(stack: Stack) -> None:
    """Have HAProxy read its files again, as `up` does, and wait for its new worker."""
    before = workers(stack)
    for pid in mains(stack, "load-balancer-1", "haproxy"):
        os.kill(pid, signal.SIGUSR2)
    eventually(lambda: bool(workers(stack) - before), DEADLINE)


@pytest.mark.exhaustive
def test_sessions_from_before_reloads_are_cut_when_their_server_is_frozen(stack: Stack) -> None:
    leader = stack.leader()
    with ExitStack() as opened:
        sessions = []
        for _ in range(3):
            sessions.append(opened.enter_context(psycopg.connect(stack.dsn(), autocommit=True)))
            reload(stack)
        for session in sessions:
            session.execute("SELECT 1")
        with frozen(stack, leader):
            assert all(is_cut(session) for session in sessions)
    stack.becomes_whole()
    eventually(lambda: len(workers(stack)) == 1, DEADLINE)


@pytest.mark.exhaustive
def test_a_reload_just_after_a_failover_gives_up_the_frozen_leader(stack: Stack) -> None:
    """The new worker begins with the states of a second ago, in which that one is up."""
    stack.becomes_whole()
    servers, states, former = members(stack), state_file(stack), stack.leader()
    eventually(lambda: bool(re.search(rf"primary_checks \d+ {former} \S+ 2 ", states.read_text())))
    stale, successor = states.read_text(), servers.postgres.keys() - {former}
    with frozen(stack, former):
        eventually(lambda: servers.up("primary") == successor, DEADLINE)
        down = rf"primary_checks \d+ {former} \S+ 0 "
        eventually(lambda: bool(re.search(down, states.read_text())))
        logged = log_from_now(stack)
        states.write_text(stale)
        reload(stack)
        eventually(lambda: f"primary_checks/{former} is DOWN" in logged(), DEADLINE)
        assert f"primary_checks/{former} failed" not in logged().partition(f"{former} is DOWN")[0]
        assert servers.up("primary") == successor
    stack.becomes_whole()


def states_before_a_switchover(stack: Stack) -> str:
    """Switch over, and give HAProxy's states of a moment ago, in which the new leader is down."""
    stack.becomes_whole()
    standby = next(name for name in stack.roles() if name != stack.leader())
    states = state_file(stack)
    eventually(lambda: bool(re.search(rf"primary_checks \d+ {standby} \S+ 0 ", states.read_text())))
    stale = states.read_text()
    stack.run("switchover", str(stack.file), "--yes")
    return stale


def test_a_reload_just_after_a_change_of_leader_cuts_no_session(stack: Stack) -> None:
    stale, leader = states_before_a_switchover(stack), stack.leader()
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        with frozen(stack, leader, only="patroni"):
            logged = log_from_now(stack)
            state_file(stack).write_text(stale)
            reload(stack)
            eventually(lambda: f"primary_checks/{leader} failed" in logged(), DEADLINE)
            session.execute("SELECT pg_sleep(1.1)")  # the old worker looks once a second
        eventually(lambda: members(stack).up("primary") == {leader}, DEADLINE)
        assert session.execute("SELECT pg_is_in_recovery()").fetchone() == (False,)
    stack.becomes_whole()


@pytest.mark.exhaustive
@pytest.mark.parametrize("has_lease", [True, False], ids=["with its lease", "without"])
def test_a_new_leader_that_freezes_at_a_reload_loses_its_sessions(
    stack: Stack, *, has_lease: bool
) -> None:
    """Without its lease no worker takes it for up, and only its successor speaks against it."""
    stale, leader = states_before_a_switchover(stack), stack.leader()
    stack.becomes_whole()
    servers = members(stack)
    (scope,) = servers.groups.patroni.values()
    with psycopg.connect(stack.dsn(), autocommit=True) as session, frozen(stack, leader):
        if not has_lease:
            assert servers.etcd.delete_key(f"{scope.prefix}leader")
        state_file(stack).write_text(stale)
        reload(stack)
        assert is_cut(session)
    stack.becomes_whole()


@pytest.mark.exhaustive
def test_a_leader_whose_patroni_alone_is_silent_keeps_its_sessions_for_a_while(
    stack: Stack,
) -> None:
    """Three failed checks mark any other server down."""
    leader = stack.leader()
    standby = next(name for name in stack.roles() if name != leader)
    servers, logged = members(stack), log_from_now(stack)
    failed, down = f"primary_checks/{leader} failed", f"primary_checks/{leader} is DOWN"
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        with frozen(stack, leader, only="patroni"):
            eventually(lambda: logged().count(failed) >= 4 or down in logged(), DEADLINE)
        stack.becomes_whole()
        assert down not in logged(), logged()
        session.execute("SELECT 1")
        assert f"{KEPT} {leader}" in logged()

        with frozen(stack, leader, only="patroni"):
            assert is_cut(session)
            assert servers.one(standby, "SELECT pg_is_in_recovery()"), "the lease ended first"


@pytest.mark.exhaustive
def test_kept_sessions_are_cut_as_soon_as_another_member_leads(stack: Stack) -> None:
    leader = stack.leader()
    servers, logged = members(stack), log_from_now(stack)
    (scope,) = servers.groups.patroni.values()
    with (
        psycopg.connect(stack.dsn(), autocommit=True) as session,
        frozen(stack, leader, only="patroni"),
    ):
        eventually(lambda: KEPT in logged(), DEADLINE)
        assert servers.etcd.delete_key(f"{scope.prefix}leader")
        assert is_cut(session)
    assert f"primary_checks/{leader} is DOWN, changed from Lua script. 1 active" in logged()


@pytest.mark.exhaustive
def test_the_read_only_endpoint_without_standbys(stack: Stack) -> None:
    """Their Patroni hangs, so that no check passes; then sessions go nowhere, or where told."""
    leader = stack.leader()
    standby = next(name for name in stack.roles() if name != leader)
    found = members(stack)
    with frozen(stack, standby, only="patroni"):
        eventually(lambda: found.up("read_only") == set(), DEADLINE)
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(stack.dsn("--role", "replica"), connect_timeout=5)
        change(stack, "load_balancer", {"read_only": {"fallback": "primary"}})
        former = workers(stack)
        stack.up()
        eventually(lambda: not former & workers(stack), DEADLINE)  # until then they may answer
        eventually(
            lambda: found.up("read_only") == set() and found.up("primary") == {leader}, DEADLINE
        )
        with psycopg.connect(stack.dsn("--role", "replica")) as session:
            assert session.execute("SELECT pg_is_in_recovery()").fetchone() == (False,)
    eventually(lambda: found.up("read_only") == {standby}, DEADLINE)
    with psycopg.connect(stack.dsn("--role", "replica")) as session:
        assert session.execute("SELECT pg_is_in_recovery()").fetchone() == (True,)


def workers(stack: Stack) -> set[int]:
    """HAProxy's: a reload makes a new one, which takes over a moment later."""
    return set(processes(stack, "load-balancer-1")) - mains(stack, "load-balancer-1", "haproxy")


def everything(stack: Stack, machine: str) -> dict[int, str]:
    """The names of a machine's processes and of PostgreSQL's children; what ends is left out."""
    names: dict[int, str] = {}
    for one in processes(stack, machine).values():
        with suppress(psutil.NoSuchProcess):
            for each in (one, *one.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    names[each.pid] = each.name()
    return names


@contextmanager
def frozen(stack: Stack, machine: str, *, only: str = "") -> Iterator[None]:
    """Every process of a machine stopped: the kernel still answers for it, nobody else does."""
    found = [pid for pid, name in everything(stack, machine).items() if only in ("", name)]
    assert found
    with suspended(found):
        yield


def is_cut(session: psycopg.Connection[tuple[object, ...]]) -> bool:
    """Whether the session gets closed; a backend may outlive its postmaster for a moment.

    A frozen server never answers: unless HAProxy closes the session, the test times out here.
    """
    deadline = time.monotonic() + DEADLINE
    while not session.closed and time.monotonic() < deadline:
        with suppress(psycopg.OperationalError):
            session.execute("SELECT pg_sleep(0.05)")
    return session.closed


@pytest.mark.exhaustive
def test_a_session_is_cut_when_its_server_is_frozen(stack: Stack) -> None:
    leader = stack.leader()
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        session.execute("SELECT 1")
        with frozen(stack, leader):
            assert is_cut(session)
    stack.becomes_whole()


@pytest.mark.exhaustive
def test_a_session_is_cut_when_its_server_is_killed(stack: Stack) -> None:
    leader = stack.leader()
    with psycopg.connect(stack.dsn(), autocommit=True) as session:
        session.execute("SELECT 1")
        for pid in mains(stack, leader, "postgres"):
            os.kill(pid, signal.SIGKILL)
        assert is_cut(session)
    stack.becomes_whole()
    with psycopg.connect(stack.dsn()) as session:
        session.execute("SELECT 1")
