"""A promotion guard that waits takes new settings, and gives up if its own server hangs."""

from pathlib import Path

import pytest

from pgstead.clusters.agents import etcd_of
from pgstead.clusters.patroni.succession import give_leader_key, read_succession
from support.members import eventually, members, processes, session_of
from support.processes import suspended, those
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

GUARDS_SESSION = """
SELECT pid FROM pg_stat_activity WHERE application_name = 'pgstead-agent'
  AND backend_type = 'walsender'"""
"""The agent's own sessions have that name too."""


def test_it_starts_over_with_new_settings_and_leaves_a_server_that_hangs(stack: Stack) -> None:
    leader, servers = stack.leader(), members(stack)
    other, candidate = (name for name in servers.postgres if name != leader)
    (scope,) = servers.groups.patroni.values()

    def times_logged(text: str) -> int:
        log = stack.run("logs", str(stack.file), candidate, "patroni", "-n", "10000").stdout
        return log.count(text)

    waits, refuses = "promotion guard: waiting for", "not promoted: its PostgreSQL does not answer"
    sentinels = those(stack.processes(), lambda process: "pgstead.sentinel" in process.cmdline())
    with session_of(stack) as session, suspended([process.pid for process in sentinels]):
        platform, earlier = session.platform, times_logged(waits)
        for name in (other, leader):
            platform.power_off(name, platform.power(name).boot)
        term, etcd = (
            read_succession(servers.groups, scope).view.term,
            etcd_of(servers.groups, scope),
        )
        assert give_leader_key(etcd, scope, candidate, term, accept_loss=False)
        eventually(lambda: times_logged(waits) == earlier + 1, 60)

        awaited = tuple(sorted((leader, other)))
        eventually(lambda: read_succession(servers.groups, scope).view.guard_awaits == awaited, 60)

        (guard,) = those(
            processes(stack, candidate).values(),
            lambda process: process.cmdline()[-1].endswith("/hooks.json"),
        )
        settings = Path(guard.cmdline()[-1])
        content = settings.read_bytes()
        for count, changed in enumerate((content + b"\n", content), earlier + 2):
            settings.write_bytes(changed)
            eventually(lambda count=count: times_logged(waits) == count, 60)
        assert guard.is_running()

        with suspended([int(str(servers.one(candidate, GUARDS_SESSION)))]):
            eventually(lambda: times_logged(refuses) > 0, 60)
        for name in (other, leader):
            platform.start(name)
    stack.becomes_whole(180)
