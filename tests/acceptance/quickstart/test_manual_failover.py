"""Only a standby that lacks an acknowledged commit is left: the cluster waits for a person."""

from functools import partial
from pathlib import Path

import psycopg
import pytest

from pgstead.agent.patroni.discarded_wal import discarded_wal_folder
from pgstead.engine.state.lock import lock
from support.members import eventually, members, session_of
from support.processes import suspended, those
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

ROW = "a row that only two members have"


def test_a_loss_must_be_accepted_and_the_discarded_wal_is_kept(stack: Stack) -> None:
    leader, servers, file = stack.leader(), members(stack), str(stack.file)
    ahead, lagging = (name for name in servers.postgres if name != leader)
    refused = stack.run("failover", file, "--yes", "--accept-loss", code=1)
    assert f"{leader} runs as a primary" in refused.stderr

    # The sentinel would start the leader again.
    sentinels = those(stack.processes(), lambda process: "pgstead.sentinel" in process.cmdline())
    receiver = int(str(servers.one(lagging, "SELECT pid FROM pg_stat_wal_receiver")))
    data = {name: str(servers.setting(name, "data_directory")) for name in (leader, ahead)}
    with session_of(stack) as session, suspended([process.pid for process in sentinels]):
        platform = session.platform
        with psycopg.connect(stack.dsn(), autocommit=True) as client:
            client.execute("CREATE TABLE accepted (note text)")
            eventually(lambda: has_replayed_all(stack, leader, lagging), 60)
            with suspended([receiver]):
                # More than the sockets hold for the suspended receiver.
                client.execute(
                    "INSERT INTO accepted SELECT repeat('x', 1000) FROM generate_series(1, 15000)"
                )
                client.execute("INSERT INTO accepted VALUES (%s)", [ROW])
                for name in (ahead, leader):
                    platform.power_off(name, platform.power(name).boot)

        refused = stack.run("failover", file, "--yes", code=1)
        assert f"{' or '.join(sorted((leader, ahead)))} may have acknowledged" in refused.stdout
        assert "--accept-loss" in refused.stderr
        assert servers.one(lagging, "SELECT pg_is_in_recovery()")

        with lock(session.state, "promote"):
            refused = stack.run("failover", file, "--yes", "--accept-loss", code=1)
            assert "`promote` may be stopping or choosing the leader" in refused.stderr
        with lock(session.state, "up"):
            assert stack.json("failover", file, "--yes", "--accept-loss")["to"] == lagging
        assert not servers.one(lagging, "SELECT pg_is_in_recovery()")
        assert "postgres-" in str(servers.setting(lagging, "synchronous_standby_names"))
        for name in (ahead, leader):
            platform.start(name)
    stack.becomes_whole(180)

    with psycopg.connect(stack.dsn(), autocommit=True) as client:
        assert client.execute("SELECT count(*) FROM accepted").fetchone() == (0,)
        client.execute("DROP TABLE accepted")
    for name, folder in data.items():
        kept = discarded_wal_folder(folder)
        assert any(holds_the_row(segment) for segment in kept.glob("*/0*")), name
        eventually(partial(status_lists, stack, max(kept.iterdir())), 60)
        assert str(kept) in stack.run("logs", file, name, "patroni", "-n", "10000").stdout


def status_lists(stack: Stack, folder: Path) -> bool:
    return any(str(folder) in member["discarded_wal"] for member in stack.status()["members"])


def has_replayed_all(stack: Stack, leader: str, standby: str) -> bool:
    servers = members(stack)
    end = servers.one(leader, "SELECT pg_current_wal_flush_lsn()")
    return bool(servers.one(standby, f"SELECT pg_last_wal_replay_lsn() >= '{end}'"))


def holds_the_row(segment: Path) -> bool:
    """The header of a page of WAL may split it, so half of it is enough."""
    content, half = segment.read_bytes(), len(ROW) // 2
    return ROW[:half].encode() in content or ROW[half:].encode() in content
