"""A leader and one standby behind a load balancer, with a subscriber's slot."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from support.members import eventually, members
from support.shared_cluster import shared_cluster
from support.stack import UNTUNED, Stack, stack_in


@shared_cluster(keep_changes=True)
def stack(folder: Path) -> Iterator[Stack]:
    """It has no sentinel, which would end a frozen server before HAProxy cuts sessions."""
    slots = {"cdc": {"database": "app", "plugin": "test_decoding"}}
    with stack_in(folder, "t-two") as made:
        cluster = {**UNTUNED, "postgres": {"members": 2, "slots": slots}}
        programs = Path(sys.prefix, "postgresql-17/bin")
        binaries = {"postgresql": str(programs)} if programs.is_dir() else {}
        made.write(
            cluster, platform={"kind": "local", "binaries": binaries}, sentinel={"enabled": False}
        )
        made.up()
        yield made


@pytest.fixture(autouse=True)
def copied_slot(stack: Stack) -> None:
    """Patroni restarts a former leader to give it the slot, which the next failover would lose."""
    servers = members(stack)
    there = "select count(*) from pg_replication_slots where slot_name = 'cdc'"

    def is_copied() -> bool:
        with suppress(psycopg.OperationalError):
            return all(servers.one(name, there) for name in servers.postgres)
        return False

    if not is_copied():
        eventually(is_copied, 60)
        stack.becomes_whole()
