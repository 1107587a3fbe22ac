"""Slots that subscribers ask for in vain are found in a busy log, and remembered."""

import json
from pathlib import Path
from unittest.mock import Mock

import pytest

from pgstead.agent.patroni.lost_slots import BY_FAILOVER, LOST
from pgstead.agent.postgres.missing_slots import MissingSlots, run_missing_slots
from pgstead.agent.postgres.slot_readers import MISSING_SLOTS

NOW, TABLE, READ = 1.8e9, "pg_16400_sync_16390_7", 'START_REPLICATION SLOT "{}" LOGICAL 0/0'


class Server:
    def __init__(self, data: Path) -> None:
        self.data, self.log = data, data / "patroni.log"
        self.restart_agent()

    def restart_agent(self) -> None:
        self.slots = MissingSlots(str(self.data), file=str(self.log))

    def refuse(self, slot: str, statement: str = READ) -> None:
        prefix = "2027-01-03 12:00:00.123 UTC [8] feed@shop"
        with self.log.open("a") as file:
            file.write(f'{prefix} ERROR:  replication slot "{slot}" does not exist\n')
            file.write(f"{prefix} STATEMENT:  {statement.format(slot)}\n")
            file.write(f"{prefix} LOG:  statement: SELECT 1\n" * 2000)

    def missing(self, seconds: int = 0) -> set[str]:
        self.slots.update(NOW + seconds)
        note = self.data / MISSING_SLOTS
        return set(json.loads(note.read_text())) if note.exists() else set()


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


@pytest.mark.parametrize(
    ("slot", "statement", "is_noted"),
    [
        (TABLE, READ, True),
        ("debezium", "START_REPLICATION SLOT {} LOGICAL 0/0", True),
        (TABLE, "DROP_REPLICATION_SLOT {} WAIT", False),
        ("postgres_2", 'START_REPLICATION SLOT "{}" 0/3000000 TIMELINE 2', False),
        ("typo", "SELECT pg_drop_replication_slot('{}') -- START_REPLICATION SLOT", False),
        ("made_since", READ, False),
        ("noted", READ, False),
        ("pgstead_way_back", READ, False),
    ],
)
def test_only_a_subscribers_request_counts(
    server: Server, slot: str, statement: str, *, is_noted: bool
) -> None:
    (server.data / "pg_replslot/made_since").mkdir(parents=True)
    (server.data / "patroni.dynamic.json").write_text(json.dumps({LOST: {"noted": BY_FAILOVER}}))
    server.refuse(slot, statement)
    assert server.missing() == ({slot} if is_noted else set())


def test_one_request_is_remembered_for_an_hour(server: Server) -> None:
    server.refuse(TABLE)
    assert server.missing() == {TABLE}
    server.restart_agent()
    assert server.missing(3590) == {TABLE}
    assert not server.missing(3610)


def test_it_ends_with_a_drop_or_with_the_servers_leadership(server: Server) -> None:
    server.refuse(TABLE)
    server.refuse("cdc")
    assert server.missing() == {TABLE, "cdc"}
    server.refuse(TABLE, "DROP_REPLICATION_SLOT {} WAIT")
    assert server.missing() == {"cdc"}
    (server.data / "standby.signal").touch()
    server.refuse("asked_of_a_standby")
    assert not server.missing()
    (server.data / "standby.signal").unlink()
    assert not server.missing()


def test_no_line_is_lost_when_the_log_is_rotated(server: Server) -> None:
    server.refuse("first")
    server.missing()
    server.refuse("copied")
    server.log.rename(f"{server.log}.1")
    server.refuse("new")
    assert server.missing() == {"first", "copied", "new"}
    server.refuse("last")
    server.log = server.data / "postgresql-Sun.log"
    (server.data / "current_logfiles").write_text("stderr postgresql-Sun.log\n")
    server.refuse("collected")
    assert server.missing() >= {"last", "collected"}


def test_a_log_that_cannot_be_read_is_the_tasks_error_while_that_lasts(server: Server) -> None:
    before_rounds = iter((server.log.mkdir, server.log.rmdir))
    agent = Mock(member=Mock(data=str(server.data)), pause=lambda _: next(before_rounds)())
    with pytest.raises(StopIteration):
        run_missing_slots(agent, {"file": str(server.log)})
    failure, success = (call.kwargs["error"] for call in agent.report.call_args_list)
    assert "Is a directory" in failure
    assert success is None
