"""The only standby that has a commit keeps its data until the other standby has it too."""

from __future__ import annotations

import psycopg
import pytest

from pgstead.clusters.patroni.standby_copies import StandbyCopies
from support.members import eventually, members
from support.processes import suspended
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]


def test_a_new_copy_waits_for_the_standby_that_lags(stack: Stack) -> None:
    leader, servers = stack.leader(), members(stack)
    rebuilt, lagging = (name for name in servers.postgres if name != leader)
    (scope,) = servers.groups.patroni.values()
    machine = stack.machine(rebuilt)
    log, marker = machine / "log/patroni.log", machine / "var/lib/postgresql/data/old"
    marker.touch()
    logged = len(log.read_text())
    sender = f"SELECT pid FROM pg_stat_replication WHERE application_name = '{lagging}'"
    with suspended([int(str(servers.one(leader, sender)))]):
        with psycopg.connect(stack.dsn(), autocommit=True) as client:
            client.execute("CREATE TABLE acknowledged (); DROP TABLE acknowledged")
        (waiting,) = StandbyCopies(scope, rebuilt).steps()
        servers.api(rebuilt).reinitialize()  # as an agent does, which takes no such step
        eventually(lambda: "until another standby has caught up" in log.read_text()[logged:], 60)
        assert marker.exists()
    waiting.run()
    eventually(lambda: not marker.exists(), 60)
    stack.becomes_whole(120)
