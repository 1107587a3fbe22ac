"""`destroy` gives the hosts back. It ends the cluster, so this file is the folder's last."""

from __future__ import annotations

import pytest

from support.hosts.lab import Lab
from support.hosts.stacks import BARE, hosts_of
from support.ledger import writing
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.mark.guards_data
def test_the_data_that_is_kept_serves_again(lab: Lab, stack: Stack) -> None:
    with writing(stack.dsn()) as ledger:
        ledger.goes_on()
        kept = stack.json("destroy", str(stack.file), "--yes")["kept"]
        places = [place.split(":") for place in kept if place[:-1].endswith("/postgres-")]
        assert len(places) == 3
        for host, folder in places:
            assert lab.hosts[host].run("find", folder, "-name", "pg_notify").stdout
        host, folder = places[0]  # as 0.4.0 left it
        lab.hosts[host].run("find", folder, "-depth", "-type", "d", "-empty", "-delete")
        stack.up()
        ledger.goes_on()
    stack.becomes_whole(300)


@pytest.mark.exhaustive
def test_nothing_is_left_but_packages(
    lab: Lab, stack: Stack, first_snapshot: dict[str, str]
) -> None:
    stack.destroy()
    for host in hosts_of(lab, stack):
        host.run("test", "-e", "/etc/needrestart", code=1)
    stack.file.unlink()
    lab.hosts[BARE].fire_timers()
    assert dict(lab.hosts[BARE].snapshot().items() - first_snapshot.items()) == {}
