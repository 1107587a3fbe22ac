"""A member's port is crowded by idle clients, or closed by a firewall."""

from __future__ import annotations

from contextlib import suppress

import psycopg
import pytest

from support.agent_steps.drills import packet_rule
from support.hosts.lab import Lab
from support.hosts.stacks import host_of
from support.members import eventually, members
from support.stack import Stack
from support.stalled_clients import SSL_REQUEST, stalled_clients, stalled_logins

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.mark.exhaustive
def test_idle_clients_do_not_fill_postgresql(lab: Lab, stack: Stack) -> None:
    servers, name = members(stack), stack.leader()
    leader, journal = servers.postgres[name], ("journalctl", f"--unit=pgstead_*_{name}_agent*")

    def takes_a_login() -> bool:
        with suppress(psycopg.OperationalError):
            return bool(servers.one(name, "SELECT txid_current()"))
        return False

    with servers.connection(name) as session:
        count = 2 * int(str(servers.setting(name, "max_connections"))) + 100
        with stalled_clients((leader.address, leader.port), count, SSL_REQUEST):
            host = host_of(lab, stack, name)
            eventually(lambda: "completed no login" in host.run(*journal).stdout, 30)
            eventually(takes_a_login, 20)  # sooner than authentication_timeout
        session.execute("SELECT txid_current()")


@pytest.mark.exhaustive
def test_clients_that_send_no_password_do_not_fill_postgresql(stack: Stack) -> None:
    servers, name = members(stack), stack.leader()
    leader = servers.postgres[name]
    with servers.connection(name) as session:

        def transactions() -> int:
            return session.execute("SELECT FROM pg_locks WHERE locktype = 'virtualxid'").rowcount

        with stalled_logins((leader.address, leader.port), 50):
            assert transactions() > 40
            eventually(lambda: transactions() < 15, 30)  # sooner than authentication_timeout
            assert transactions() > 8


@pytest.mark.exhaustive
def test_a_switchover_is_refused_while_the_leaders_api_is_closed(lab: Lab, stack: Stack) -> None:
    leader = stack.leader()
    with packet_rule(host_of(lab, stack, leader), "input", "tcp dport 4443 drop"):
        assert "Nothing was changed" in stack.run("switchover", "--yes", code=1).stderr
    stack.becomes_whole()
    assert stack.leader() == leader
