"""The agent's task that holds the leader's subscribers back, or marks those that are not held."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.sql import quote_literal
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.patroni.lost_slots import listed
from pgstead.agent.postgres.reserve import AS_WAL_SENDER
from pgstead.agent.postgres.slot_readers import (
    GIVE_SUBSCRIBERS_TIME,
    READERS_QUERY,
    SET_READ_MARKS,
    UNFLAGGED_QUERY,
    doubting_all,
)
from pgstead.agent.postgres.wal_positions import UNPROVED_AT

_WAITING_SECONDS, _CALM_SECONDS = 5.0, 60.0
"""Between two looks: while a subscriber that is not held has yet to connect, and otherwise."""


@task("subscribers")
def run_subscribers(agent: Agent, _settings: Mapping[str, Any]) -> None:
    data, due, last_error = Path(agent.member.data), 0.0, ""
    stamps: list[float] = []
    while True:
        agent.pause(1.0)
        before, stamps = stamps, _stamps_of_a_primary(data)
        if stamps and (stamps != before or time.monotonic() > due):
            due = time.monotonic() + _WAITING_SECONDS
            try:
                if _see_to_slots(agent, data):
                    due += _CALM_SECONDS
            except (OSError, ValueError) as error:
                if last_error != (last_error := str(error)):
                    agent.log(f"cannot look after the subscribers: {error}")


def _stamps_of_a_primary(data: Path) -> list[float]:
    """They change with its slots and their settings. There are none for any other server."""
    with suppress(OSError):
        if not (data / "standby.signal").exists() and read_postmaster(str(data)).status == "ready":
            names = ("pg_replslot", "patroni.dynamic.json", "postgresql.conf")
            return [os.path.getmtime(data / name) for name in names]
    return []


def _see_to_slots(agent: Agent, data: Path) -> bool:
    """Returns whether each slot is held, or has a mark that needs no second look."""
    kept = listed(json.loads((data / "patroni.dynamic.json").read_bytes()))
    with closing(SqlSession(agent.member, crowded=False, **AS_WAL_SENDER)) as session:
        with suppress(FileNotFoundError):
            session.rows(doubting_all(int((data / UNPROVED_AT).read_text())))
            (data / UNPROVED_AT).unlink()
        session.rows(GIVE_SUBSCRIBERS_TIME)
        session.rows(SET_READ_MARKS)
        for (name,) in session.rows(UNFLAGGED_QUERY):
            if name in kept:  # only a slot that nobody reads can be altered
                session.rows(
                    "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots"  # noqa: S608
                    f" WHERE slot_name = {quote_literal(name)}"
                )
                session.rows(f'ALTER_REPLICATION_SLOT "{name}" (FAILOVER true)')
                session.rows(SET_READ_MARKS)
                agent.log(f"the subscriber of replication slot {name} now waits for the standbys")
        readers = session.rows(READERS_QUERY)
    return all(
        doubted == "f" and (held == "t" or mark) for _, _, held, doubted, mark, *_ in readers
    )
