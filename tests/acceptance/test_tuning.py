"""The limits that come with sized settings end a query or a slot, and the server goes on."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.waiting import wait
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

SMALL_DISK = {"disk": "256MB"}
"""64 MB for temporary files, and 256 MB for slots."""


def ask(stack: Stack, *statements: str) -> Any:
    with psycopg.connect(stack.dsn("--admin", "--database", "postgres"), autocommit=True) as client:
        last = [client.execute(one.encode()) for one in statements][-1]
        return last.fetchone()[0] if last.description else None


def write_wal(stack: Stack) -> None:
    """320 MB."""
    ask(stack, *["select txid_current(), pg_switch_wal()"] * 20)


def test_limits_keep_the_disk_from_filling_but_take_no_slot_by_surprise(own_folder: Path) -> None:
    with stack_in(own_folder, "t-tuning") as stack:

        def write(tuning: object) -> None:
            slots = {"cdc": {"database": "postgres", "plugin": "test_decoding"}}
            stack.write({**SMALL, "postgres": {"members": 2, "slots": slots, "tuning": tuning}})

        write("off")
        stack.up()
        write_wal(stack)
        write(SMALL_DISK)
        said = " ".join(stack.run("up", str(stack.file), "--yes", code=None).stderr.split())
        assert "would be lost with max_slot_wal_keep_size 256MB" in said
        message = said.partition(" debug log: ")[0]
        assert message.endswith("catch up, or set a higher max_slot_wal_keep_size")
        assert ask(stack, "show max_slot_wal_keep_size") == "-1"

        read = "select count(*) from pg_logical_slot_get_changes('cdc', null, null)"
        ask(stack, *["checkpoint", read] * 3)

        def has_caught_up() -> bool:
            """The standby's copy of the slot follows later, and only while the subscriber reads."""
            said = stack.run("plan", str(stack.file), code=None).stderr
            ask(stack, "checkpoint", read)
            return "would be lost" not in " ".join(said.split())

        wait(has_caught_up, deadline=120, what="every copy of the slot to let go of its WAL")
        stack.up()
        assert stack.plan() == {}
        ask(stack, *["checkpoint", read] * 3)
        with pytest.raises(psycopg.errors.ConfigurationLimitExceeded):
            ask(stack, "select count(*) from generate_series(1, 100000000)")
        stack.becomes_whole()
        write_wal(stack)
        ask(stack, "checkpoint")
        assert "slot cdc" in str(stack.status(code=1))


def test_a_running_single_server_is_tuned_on_request(own_folder: Path) -> None:
    with stack_in(own_folder, "t-tuning-alone") as stack:

        def up(**more: object) -> None:
            server = {"source": "postgres-server", "name": "alone", "ca": "ca", "key_length": None}
            modules = {"alone": {**server, "postgres_params": "-c jit=on", **more}}
            stack.write(certificate_authorities={"ca": {}}, modules=modules)
            stack.up()
            assert stack.plan() == {}

        up()
        assert ask(stack, "show shared_preload_libraries") == ""
        up(tuning={"memory": "1GB"})
        assert [ask(stack, f"show {one}") for one in ("shared_buffers", "jit")] == ["256MB", "on"]
        assert ask(stack, "select count(*) from pg_stat_statements") > 0
        ask(stack, "drop extension pg_stat_statements")
        assert "pg_stat_statements" in str(stack.plan())
        up()
        assert ask(stack, "select count(*) from pg_stat_statements") > 0
