"""The WAL archive of a cluster stays whole when its leader is lost."""

import pytest

from support.backups import execute
from support.members import eventually, members, session_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]


def test_nothing_confirmed_is_missing_after_a_failover_without_the_repository(
    stack: Stack, uri: str
) -> None:
    """The leader dies with WAL that it could not archive: the next one has it, and does."""
    execute(uri, "CREATE TABLE confirmed (id int)")
    servers, leader = members(stack), stack.leader()
    repository = stack.root / "backups"
    mode = repository.stat().st_mode
    repository.chmod(0)  # as good as away for the servers' user
    for row in range(3):
        execute(uri, f"INSERT INTO confirmed VALUES ({row})")
        servers.execute(leader, "SELECT pg_switch_wal()")
    with session_of(stack) as session:  # the supervisor would restart a Patroni that was killed
        session.platform.power_off(leader, session.platform.power(leader).boot)
    (scope,) = servers.groups.patroni.values()
    servers.etcd.delete_key(f"{scope.prefix}leader")  # as the end of its lease would
    others = [servers.api(machine) for machine in servers.postgres if machine != leader]
    eventually(lambda: any(other.leads() for other in others), 120)
    repository.chmod(mode)
    stack.run("start", str(stack.file), leader)  # commits wait for a standby
    execute(uri, "INSERT INTO confirmed VALUES (3)")
    stack.run("restore", str(stack.file), "--latest", "--yes")
    assert execute(uri, "SELECT id FROM confirmed ORDER BY id") == [0, 1, 2, 3]
