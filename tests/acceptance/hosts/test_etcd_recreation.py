"""All of etcd loses its data, on hosts where systemd restarts Patroni and the agents watch."""

from __future__ import annotations

import pytest

from support.etcd_age import age_etcd
from support.hosts.lab import THREE, Lab
from support.ledger import writing
from support.members import members
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_etcd_is_made_anew_while_postgresql_keeps_running(lab: Lab, stack: Stack) -> None:
    age_etcd(stack)
    servers = members(stack)
    leader, started = stack.leader(), servers.started()
    with writing(stack.dsn()) as ledger:
        for name in THREE:
            host, machine = lab.hosts[name], f"etcd-{name[-1]}"
            host.run("systemctl", "stop", f"pgstead_{stack.name}_{machine}_etcd")
            host.run("rm", "-r", f"/var/lib/pgstead/{stack.name}/{machine}/var/lib/etcd/member")
        stack.up("--recreate", f"etcd.{stack.name}")
        stack.becomes_whole(120)
        ledger.goes_on()
    assert servers.started() == started
    assert stack.leader() == leader
    assert stack.plan() == {}
