"""A plain `reboot`, without pgstead: the units hand over as they stop."""

from __future__ import annotations

import pytest
from psycopg.conninfo import make_conninfo

from pgstead.waiting import wait
from support.hosts.lab import Host, Lab
from support.hosts.stacks import host_of, hosts_of, leader_and_host
from support.ledger import writing
from support.stack import Stack
from support.strict_clients import strict_clients

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def reboot(*hosts: Host) -> list[str]:
    """What each host's units of etcd and Patroni have logged meanwhile."""
    cursors = [host.run("journalctl", "-qn0", "--show-cursor").stdout.split()[-1] for host in hosts]
    boots = [host.boot_id for host in hosts]
    for host in hosts:
        host.run("systemctl", "reboot", code=None)
    for host, boot in zip(hosts, boots, strict=True):
        wait(lambda host=host, boot=boot: host.boot_id != boot, deadline=400, what="another boot")  # type: ignore[misc]
        host.wait_until_up()
    units = "--unit=pgstead_*_patroni.service", "--unit=pgstead_*_etcd.service"
    return [
        host.run("journalctl", "--output=cat", f"--after-cursor={cursor}", *units).stdout
        for host, cursor in zip(hosts, cursors, strict=True)
    ]


def etcds_leader(stack: Stack) -> str:
    members = stack.status()["members"]
    return str(next(member["machine"] for member in members if member["role"] == "etcd leader"))


def through_another(lab: Lab, stack: Stack, host: Host, *options: str) -> str:
    other = next(other for other in hosts_of(lab, stack) if other != host)
    return make_conninfo(stack.dsn(*options), host=other.address)


def test_the_leaders_host_hands_over_and_pooled_clients_get_no_error(
    lab: Lab, stack: Stack
) -> None:
    leader, host = leader_and_host(lab, stack)
    pooled = through_another(lab, stack, host, "--pooled")
    with (
        writing(through_another(lab, stack, host)) as ledger,
        strict_clients(pooled=pooled, kinds=("pool", "newcomer"), prepared=False) as clients,
    ):
        (log,) = reboot(host)
        ledger.goes_on(180, rows=10)
    assert f"handover from {leader} to {stack.leader()}" in log
    assert '"confirmed"' in log
    assert clients.pooled_errors == []
    stack.becomes_whole(180)
    entries = stack.json("history", "--all")
    change = next(entry for entry in entries if entry["kind"] == "leader")
    boot = next(entry for entry in entries if entry["kind"] == "reboot")
    assert f"in place of {leader} on {host.name}: planned, since its host was" in change["text"]
    assert boot["text"].startswith(f"{host.name}: the system booted, after a shutdown")
    assert change["text"] in host.run("pgstead-host", "history").stdout


def test_the_host_of_etcds_leader_leaves_postgresql_alone(lab: Lab, stack: Stack) -> None:
    host = host_of(lab, stack, etcds_leader(stack))
    if leader_and_host(lab, stack)[1] == host:
        stack.run("switchover", "--yes")
        stack.becomes_whole(180)
    leader = stack.leader()
    with writing(through_another(lab, stack, host)) as ledger:
        (log,) = reboot(host)
        ledger.goes_on(180, rows=10)
    assert "has taken over etcd's leadership" in log
    assert (stack.leader(), ledger.errors) == (leader, [])
    stack.becomes_whole(180)


def test_all_hosts_at_once_stop_cleanly_without_a_handover(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn()) as ledger:
        logs = reboot(*hosts_of(lab, stack))
        ledger.goes_on(300, rows=10)
    for log in logs:
        assert "checkpoint written" in log
        assert "handover from" not in log
        assert "not properly shut down" not in log
    stack.becomes_whole(180)
