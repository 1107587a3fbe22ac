"""A host loses all that it had, and `up` sets its members up again."""

from __future__ import annotations

import psycopg
import pytest

from support.hosts.lab import Host, Lab
from support.hosts.stacks import editing, host_of, hosts_of, leader_and_host, platform
from support.ledger import writing
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


def replace(lab: Lab, stack: Stack, lost: Host, spare: Host) -> None:
    """Changes only the stack file."""
    names = [spare.name if host == lost else host.name for host in hosts_of(lab, stack)]
    with editing(stack) as document:
        document["platform"] |= platform(lab, *names)


@pytest.mark.guards_data
def test_a_host_that_was_reinstalled_gets_its_members_back(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn("--with-password")) as ledger:
        ledger.goes_on()
        lab.hosts["db2"].reinstall()
        missing = {f"machine.{kind}-2" for kind in ("etcd", "postgres", "load-balancer")}
        assert missing <= set(stack.plan())
        stack.up()
        stack.becomes_whole(300)
    assert stack.plan() == {}


@pytest.mark.exhaustive
def test_two_hosts_are_lost_for_good_and_the_third_goes_on(lab: Lab, stack: Stack) -> None:
    """One is reinstalled, and the other is replaced."""
    with psycopg.connect(stack.dsn("--with-password"), autocommit=True) as client:
        client.execute("CREATE TABLE survives AS SELECT generate_series(1, 100)")
    refused = stack.run("etcd", "recover", "--yes", code=1)
    assert "has lost most of its members" in refused.stderr
    stack.becomes_whole(300)
    leading, hosts = leader_and_host(lab, stack)[1], hosts_of(lab, stack)
    lost = next(host for host in hosts if host != leading)
    (spare,) = (host for host in lab.hosts.values() if host not in hosts)
    for host in (lost, leading):
        host.power_off()
    for host in (leading, spare):
        host.reinstall()
    replace(lab, stack, lost, spare)

    assert "pgstead etcd recover" in stack.run("failover", "--yes", code=1).stderr
    assert "has no leader" in stack.run("etcd", "recover", "--yes").stdout
    assert "--accept-loss" in stack.run("failover", "--yes", code=1).stderr
    stack.run("failover", "--yes", "--accept-loss")
    stack.up()
    stack.becomes_whole(300)
    assert stack.plan() == {}
    with psycopg.connect(stack.dsn("--with-password"), autocommit=True) as client:
        assert client.execute("SELECT count(*) FROM survives").fetchone() == (100,)
        client.execute("DROP TABLE survives")
    lost.reinstall()


@pytest.mark.exhaustive
def test_a_host_is_replaced_by_another(lab: Lab, stack: Stack) -> None:
    lost, hosts = host_of(lab, stack, "postgres-3"), hosts_of(lab, stack)
    (spare,) = (host for host in lab.hosts.values() if host not in hosts)
    with writing(stack.dsn("--with-password")) as ledger:
        ledger.goes_on()
        lost.power_off()
        replace(lab, stack, lost, spare)
        stack.up()
        stack.becomes_whole(300)
    assert stack.plan() == {}
    addresses = {member["machine"]: member["address"] for member in stack.status()["members"]}
    assert addresses["postgres-3"] == f"{spare.address}:5432"
