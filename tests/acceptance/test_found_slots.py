"""Slots that subscribers made themselves are found and kept."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from support.members import eventually, kill, members
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

NEW = Path(sys.prefix) / "postgresql-17"
POSTGRES = {"members": 2, "parameters": {"wal_level": "logical"}}
CREATE = "select pg_create_logical_replication_slot('{}', 'test_decoding'{})"
SLOTS = (
    "select array(select slot_name::text from pg_replication_slots"
    " where slot_type = 'logical' and not temporary order by 1)"
)


def changes(stack: Stack, slot: str) -> str:
    read = f"select string_agg(data, ' ') from pg_logical_slot_peek_changes('{slot}', null, null)"
    return str(members(stack).one(stack.leader(), read))


@pytest.mark.exhaustive
def test_they_outlive_every_change_of_the_primary_until_they_are_dropped(own_folder: Path) -> None:
    with stack_in(own_folder, "t-found") as stack:
        file = str(stack.file)
        stack.write({**SMALL, "postgres": POSTGRES})
        stack.up()
        servers, first = members(stack), stack.leader()
        servers.execute(first, CREATE.format("own", ""))
        servers.execute(first, "create table orders as select 1 as n")
        assert "slot own is not safe from a failover" in str(stack.status())
        stack.run("switchover", file, "--yes")
        stack.becomes_whole(120)
        assert "n[integer]:1" in changes(stack, "own")

        kill(stack, stack.leader())
        eventually(servers.api(first).leads, 120)
        stack.becomes_whole(120)
        assert "n[integer]:1" in changes(stack, "own")
        servers.execute(first, CREATE.format("late", ""))
        stack.run("stop", file, "--yes")
        stack.run("start", file)
        assert servers.one(stack.leader(), SLOTS) == ["late", "own"]
        stack.becomes_whole(120)
        assert "n[integer]:1" in changes(stack, "own")
        assert "`own: {drop: true}`" in str(stack.json("plan", file, code=None))

        stack.write({**SMALL, "postgres": {**POSTGRES, "slots": {"own": {"drop": True}}}})
        stack.up()
        assert [servers.one(name, SLOTS) for name in servers.postgres] == [["late"]] * 2
        assert stack.plan() == {}


@pytest.mark.exhaustive
@pytest.mark.skipif(not NEW.is_dir(), reason="PostgreSQL 17 is not installed")
def test_postgresql_copies_failover_slots_also_to_the_former_primary(own_folder: Path) -> None:
    with stack_in(own_folder, "t-failover-slot") as stack:
        platform = {"kind": "local", "binaries": {"postgresql": f"{NEW}/bin"}}
        # The first `up` must also end where neither the application nor this computer is let in.
        postgres = {**POSTGRES, "access": [{"roles": ["subscriber"]}]}
        closed = {"postgres": postgres, "load_balancer": {"allow_from": ["10.0.0.0/8"]}}
        stack.write({**SMALL, **closed}, platform=platform)
        stack.up()
        servers, first = members(stack), stack.leader()
        (second,) = set(servers.postgres) - {first}
        servers.execute(first, CREATE.format("own", ", failover => true"))
        stack.up()
        assert "slots" not in servers.api(first).config()

        def copied(primary: str, standby: str) -> bool:
            """A standby keeps its copy only after the subscriber has caught up."""
            servers.execute(primary, "select pg_log_standby_snapshot()")
            servers.execute(primary, "select pg_logical_slot_get_changes('own', null, null)")
            return servers.one(standby, SLOTS) == ["own"]

        eventually(lambda: copied(first, second), 120)
        servers.execute(first, "create table orders as select 1 as n")
        stack.run("switchover", str(stack.file), "--yes")
        stack.becomes_whole(120)
        assert "n[integer]:1" in changes(stack, "own")
        stale = "select count(*) from pg_replication_slots where failover and not synced"
        assert servers.one(first, stale) == 0
        assert stack.plan() == {}

        eventually(lambda: copied(second, first), 150)
        servers.execute(second, "insert into orders values (2)")
        kill(stack, second)
        eventually(servers.api(first).leads, 120)
        eventually(lambda: servers.one(first, "select pg_is_in_recovery()") is False, 60)
        assert "n[integer]:2" in changes(stack, "own")
