"""Whether a standby is copied again from the leader, and what happens to its old data. Pure.

`up`, `pgstead rebuild` and the agent's task `repair` all ask `decide_rebuild`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from pgstead.agent.common.wal import (
    WAL_FILE_NAME,
    segment_at,
    segment_begin,
    timeline_ends,
    timeline_of,
)
from pgstead.agent.postgres.log_lines import SESSION_ENDS

PAUSED_CLUSTER = "the cluster is paused; `patronictl resume` ends that"

COPYING = "creating replica"
PASSING_STATES = (COPYING, "starting", "stopping", "restarting")
"""Patroni's states of a member that is changing to another state."""

FRESH_DAMAGE = 30.0
"""Seconds: a server that cannot continue logs it again within this time; older lines may be
about something repaired since."""

LEADER_WAL_QUERY = """
SELECT name, (at - '0/0'::pg_catalog.pg_lsn)::int8,
  (SELECT setting::int8 FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size'),
  (SELECT system_identifier FROM pg_catalog.pg_control_system()),
  pg_catalog.pg_read_file('pg_wal/' || pg_catalog.left(name, 8) || '.history', 0, 1048576, true)
FROM pg_catalog.pg_is_in_recovery() AS follows,
  LATERAL (SELECT CASE WHEN follows
    THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn())
    ELSE pg_catalog.pg_current_wal_lsn() END AS at) AS written,
  LATERAL (SELECT CASE WHEN follows
    THEN pg_catalog.lpad(pg_catalog.upper(pg_catalog.to_hex(greatest(
      (SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver),
      (pg_catalog.pg_control_recovery()).min_recovery_end_timeline,
      (pg_catalog.pg_control_checkpoint()).timeline_id))), 8, '0')
    ELSE pg_catalog.pg_walfile_name(at) END AS name) AS file"""
"""For `LeaderWal.of`. A standby leader cannot name its WAL file, and gives only the timeline."""

REBUILD_COMMAND = "pgstead rebuild"
"""The command for a standby that `up` leaves to the user."""


BROKEN_FILE = r"(No such file or directory|Input/output error|read \d+ of \d+)"
"""Why a file cannot be read, if the cause is the file itself, and not a permission or a limit."""

_REMOVED_SEGMENT = re.compile(r"requested WAL segment (\w+) has already been removed")

DAMAGE_WORDS = re.compile(
    r"could not locate (a valid|required) checkpoint record"
    r"|could not find redo location referenced by checkpoint record"
    r"|incorrect checksum in control file"
    rf'|could not (open|read) (file|directory) "(base|global|pg_[a-z]+)/.*: {BROKEN_FILE}'
    r'|relation mapping file ".*" contains'
    r"|invalid page in block"
    r"|references to invalid pages"
    r"|could not access status of transaction"
    r"|is not a valid data directory"
    r"|requested timeline \d+ (is not a child of|does not contain)"
    r"|WAL ends before (end of online backup|consistent recovery point)"
    rf"|{_REMOVED_SEGMENT.pattern}"
)
"""PostgreSQL's messages that mean damaged data: more space, memory or settings do not help.

Where there is an archive, a `removed_segment` is damage only if every repository lacks it.
"""


class Rebuild(str, Enum):
    """What to do about a standby: nothing, copy it, copy it and keep its old data, or refuse."""

    NOTHING = "nothing"
    COPY = "copy"
    KEEP = "keep"
    REFUSE = "refuse"


@dataclass(frozen=True)
class RebuildVerdict:
    """What to do about a standby, and why."""

    do: Rebuild
    reason: str = ""


@dataclass(frozen=True)
class LeaderWal:
    """A leader's WAL: its timeline, how far it is written, and where each earlier one ended.

    Positions are in bytes. `segment` is the size of a WAL file, `system` the cluster's id.
    """

    current: int
    end: int
    left: Mapping[int, int] = field(default_factory=dict)
    segment: int = 16 * 2**20
    system: str = ""

    @classmethod
    def of(cls, row: Sequence[object]) -> LeaderWal:
        """From the answer to `LEADER_WAL_QUERY`."""
        name, end, segment, system, history = (str(one or "") for one in row)
        return cls(timeline_of(name), int(end), timeline_ends(history), int(segment), system)

    def after(self, name: str) -> str:
        """The WAL file that follows one on its timeline."""
        following = segment_begin(name, self.segment) + self.segment
        return segment_at(timeline_of(name), following, self.segment)

    def shared(self, timeline: int) -> int:
        """Up to which position another server's WAL on that timeline equals the leader's."""
        return self.end if timeline == self.current else self.left.get(timeline, 0)

    def beyond(self, names: Iterable[str]) -> tuple[tuple[str, int], ...]:
        """The standby's WAL files that may hold what the leader lacks, and from which position."""
        found = []
        for name in sorted(filter(WAL_FILE_NAME.fullmatch, names)):
            begin, shared = segment_begin(name, self.segment), self.shared(timeline_of(name))
            if begin + self.segment > shared:
                found.append((name, max(begin, shared)))
        return tuple(found)


@dataclass(frozen=True)
class RebuildCandidate:
    """A member that may be copied again.

    `damage` says in PostgreSQL's words why it cannot serve; it is empty where the data is not
    known to be the cause. `ahead`: it holds transactions that the leader lacks; None where that
    cannot be known. `recovery` says how far it is in its crash recovery.
    """

    name: str
    leads: bool = False
    streams: bool = False
    copying: bool = False
    damage: str = ""
    ahead: bool | None = None
    recovery: str = ""


def decide_rebuild(
    standby: RebuildCandidate,
    *,
    leader: str,
    paused: bool = False,
    others: Collection[str] = (),
    named: bool,
) -> RebuildVerdict:
    """What to do about a standby; `leader` is the serving leader, if there is one.

    `others` are the other standbys that stream. Unless the user `named` the standby, only
    damaged data is replaced, and only if the leader has all of it.
    """
    if standby.copying and leader:
        return RebuildVerdict(Rebuild.NOTHING, "it is being copied from the leader already")
    if standby.recovery:
        reason = f"it is in crash recovery ({standby.recovery}), and starts by itself afterwards"
        return RebuildVerdict(Rebuild.REFUSE if named else Rebuild.NOTHING, reason)
    if hindrance := _rebuild_hindrance(standby, leader=leader, paused=paused):
        return RebuildVerdict(Rebuild.REFUSE, hindrance)
    return _rebuild_named(standby, others) if named else _rebuild_unnamed(standby)


def _rebuild_hindrance(standby: RebuildCandidate, *, leader: str, paused: bool) -> str:
    if standby.leads:
        return "it leads: switch over to another member first"
    if not leader:
        return "no leader serves, so its data may be the only copy"
    return PAUSED_CLUSTER if paused else ""


def _rebuild_unnamed(standby: RebuildCandidate) -> RebuildVerdict:
    if standby.streams or not standby.damage:
        return RebuildVerdict(Rebuild.NOTHING)
    if standby.ahead is False:
        return RebuildVerdict(Rebuild.COPY, standby.damage)
    return RebuildVerdict(Rebuild.REFUSE, _why_kept(standby))


def _rebuild_named(standby: RebuildCandidate, others: Collection[str]) -> RebuildVerdict:
    if standby.ahead is not False:
        return RebuildVerdict(Rebuild.KEEP, _why_kept(standby))
    if standby.streams and not others:
        return RebuildVerdict(Rebuild.KEEP, "it is the only standby that streams")
    return RebuildVerdict(Rebuild.COPY, standby.damage)


def _why_kept(standby: RebuildCandidate) -> str:
    if standby.ahead:
        return "it holds transactions that the leader lacks"
    return "it cannot be known whether it holds transactions that the leader lacks"


def is_serving(state: str, role: str | None, *, streams: bool) -> bool:
    """Whether PostgreSQL runs, and streams if it is a standby, by Patroni's words."""
    return state == "running" and (streams or role != "replica")


def damage_in(lines: Iterable[str]) -> str:
    """The last log line that reports damaged data; empty if there is none.

    Lines about one session do not count: a client chooses the names in them.
    """
    own = [line for line in lines if not line.startswith(SESSION_ENDS)]
    return next((line for line in reversed(own) if DAMAGE_WORDS.search(line)), "")


def removed_segment(line: str) -> str:
    """The WAL segment that the leader no longer has for a standby, if the line says so."""
    match = _REMOVED_SEGMENT.search(line)
    return match[1] if match else ""


def holds_more(said: Iterable[str]) -> bool | None:
    """Whether `pg_waldump` found a finished transaction in the WAL `beyond` the leader's.

    None if it could not read something. WAL ends where no valid record follows, as for
    PostgreSQL itself. Files prepared or renamed for later use hold 0 bytes of it.
    """
    lines = [line for line in said if line.strip()]
    if any(_TRANSACTION_END.search(line) for line in lines):
        return True
    errors = (line for line in lines if line.startswith("pg_waldump: "))
    return False if all(map(_END_OF_WAL.search, errors)) else None


_TRANSACTION_END = re.compile(r"\bdesc: (COMMIT|PREPARE)")
_END_OF_WAL = re.compile(r"could not find a valid record|error in WAL record|\b0 bytes?\b")
