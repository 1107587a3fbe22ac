"""What is said of a server in crash recovery, which answers no query."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from pgstead.agent.alerts import services_task
from pgstead.agent.alerts.machine_checks import with_cause
from pgstead.agent.health.facts import NO_ANSWER, Facts, MachineFacts
from pgstead.agent.health.rules import findings
from pgstead.reach.work import read_crash_recovery
from pgstead.waiting import wait
from support.backup_server import backup_server

pytestmark = pytest.mark.real


def test_a_recovery_in_single_user_mode_is_seen_until_it_has_ended(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with backup_server(open_folder, parameters={"archive_mode": "off"}) as server:
        recovery = partial(read_crash_recovery, server, str(server.data))
        server.sql("CHECKPOINT")
        for _ in range(2):
            server.sql("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")
        server.sql("CREATE TABLE last ()")
        assert recovery() == ""
        server.stop("immediate")
        assert recovery() == ""
        # Recovery reads this file before it replays. As a pipe, it holds that up.
        origins = server.data / "pg_logical/replorigin_checkpoint"
        content = origins.read_bytes()
        origins.unlink()
        os.mkfifo(origins)
        origins.chmod(0o666)
        with ThreadPoolExecutor() as pool:
            single = pool.submit(server.pg, "postgres", "--single", "-D", server.data, "postgres")
            try:
                wait(lambda: "replaying" in recovery(), deadline=60, what="the replay")
                said = recovery()
            finally:
                with origins.open("wb") as pipe:
                    origins.unlink()  # the checkpoint could not sync it
                    pipe.write(content)
            single.result()
        assert said.startswith("replaying WAL, 0 B of ")
        assert recovery() == ""
    monkeypatch.setattr(services_task, "crash_recovery", lambda _: said)
    cause = services_task.causes_of(Mock(), "db", {}, "db")
    (alert,) = findings(Facts((with_cause(MachineFacts("db", answer=NO_ANSWER), cause),)))
    assert str(alert).startswith(f"db: crash recovery ({said}); it starts by itself")
