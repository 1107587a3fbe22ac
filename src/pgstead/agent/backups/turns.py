"""Which member makes the check that is due.

The leader asks one standby after the other, and makes the check itself if none gives a result. Each
look of the schedule says what its member shares; the agents pass that on (`peers.py`):

    checking    whether a check runs on that machine; then no other begins
    asks        of the leader: the standby whose turn it is, and when it was asked
    answered    of a standby: that time, once it has begun
    records     its last results, which the leader stores in the repository
"""

from __future__ import annotations

import fcntl
import time
from collections.abc import Mapping
from dataclasses import asdict, fields, replace
from math import inf
from typing import Any

from pgstead.agent.backups.due import Turn, next_turn
from pgstead.agent.backups.listing import read_note, write_note
from pgstead.agent.backups.records import CHECK_RECORDS
from pgstead.agent.backups.server import Server
from pgstead.agent.postgres.standby_settings import MEMBER_NAME

Peers = Mapping[str, Mapping[str, Any]]
"""What the other members share, by their names."""

CHECK_COPY = ".verify"
"""Ends the name of a check's folder. The checks of all repositories share it, and take turns."""

HUNG_CHECK = 3600.0
"""Seconds after which a check hangs that has not even looked at its own progress."""

_LOOKS_TO_ANSWER = 10

_STANDBYS = f"""
SELECT {MEMBER_NAME} AS name FROM pg_stat_replication
WHERE state = 'streaming' AND pg_current_wal_lsn() - replay_lsn < 1 << 28
ORDER BY sync_state <> 'async', name"""


def fit_standbys(server: Server) -> list[str]:
    """This leader's standbys that keep up; first those for which no commit waits."""
    return [standby["name"] for standby in server.rows(_STANDBYS, seconds=20)]


def is_checking(server: Server) -> bool:
    """Whether a check of any repository is at work here, also one that a user has started."""
    try:
        with open(server.note("checking"), "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return any((own.age("watched") or inf) < HUNG_CHECK for own in server.repositories())
    except FileNotFoundError:
        pass
    return False


def shared_facts(server: Server, *, checking: bool) -> dict[str, Any]:
    """`checking` must be known first: a check writes its record before it ends."""
    turn = _read_turn(server)
    return {
        "checking": checking,
        "asks": [turn.member, turn.asked],
        "answered": read_note(server, "answered.json").get("asked"),
        "records": {name: read_note(server, f"{name}.json") for name in CHECK_RECORDS},
    }


def is_leaders_turn(server: Server, peers: Peers, *, checking: bool) -> bool:
    """On the leader, while a check is due: ask a standby, unless one may still give a result."""
    turn, now = _read_turn(server), time.time()
    if checking or any(peer["checking"] for peer in peers.values()):
        write_note(server, "turn.json", asdict(replace(turn, seen=now)))
        return False
    standbys = [name for name in fit_standbys(server) if name in peers] if peers else []
    answered = peers.get(turn.member, {}).get("answered")
    turn = next_turn(turn, standbys, answered, now, _LOOKS_TO_ANSWER * server.pause)
    write_note(server, "turn.json", asdict(turn))
    return not turn.member


def accept_turn(server: Server, member: str, peers: Peers) -> bool:
    """On a standby: whether the leader has asked it anew."""
    answered = read_note(server, "answered.json").get("asked")
    for name, asked in (peer["asks"] for peer in peers.values()):
        if name == member and asked > (answered or 0):
            write_note(server, "answered.json", {"asked": asked})
            return read_note(server, "answered.json").get("asked") != answered  # not on a full disk
    return False


def _read_turn(server: Server) -> Turn:
    noted = read_note(server, "turn.json")
    return Turn(**{field.name: noted[field.name] for field in fields(Turn) if noted})
