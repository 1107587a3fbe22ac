"""`destroy` gives the hosts back. It ends the cluster, so this file is the folder's last."""

from __future__ import annotations

import pytest

from support.hosts.lab import Lab
from support.hosts.stacks import BARE, hosts_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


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
