"""The agents repair a standby on three hosts, with no command of pgstead."""

from __future__ import annotations

import psycopg

from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.members import members
from support.stack import Stack


def a_damaged_standby_is_copied_again_by_its_agent(lab: Lab, cluster: Stack) -> None:
    """Only the journal tells of this damage, so the agent must be able to read it.

    It comes last: `status` reports the standby's crashes for five minutes.
    """
    standby = next(name for name, role in cluster.roles().items() if role != "leader")
    host, unit = lab.hosts[f"db{standby[-1]}"], f"pgstead_{cluster.name}_{standby}"
    data = f"/var/lib/pgstead/{cluster.name}/{standby}/var/lib/postgresql/data"
    host.run("systemctl", "stop", f"{unit}_patroni")
    host.run("mkdir", f"{data}/pg_replslot/without_state")
    host.run("systemctl", "start", f"{unit}_patroni")
    found = members(cluster)

    def streams() -> bool:
        try:
            return found.one(standby, "SELECT count(*) FROM pg_stat_wal_receiver") == 1
        except psycopg.OperationalError:
            return False

    def journal() -> str:
        return host.run("journalctl", "--output=cat", f"--unit={unit}_agent").stdout

    wait(streams, deadline=400, what=f"{standby} to stream", error=journal, interval=(2, 5))
    assert f"repair: {standby} is copied again from" in journal()
