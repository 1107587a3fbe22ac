"""Asks the members where their WAL ends, and keeps readers from holding up its replay."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing

from pgstead.agent.common.wait import ask_all
from pgstead.agent.common.wal import WalEnd, parse_lsn
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import WAL_REPORT_KEYS
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.cluster import stored_json
from pgstead.agent.failover.observation import EtcdView
from pgstead.agent.failover.proof import WalReport
from pgstead.agent.postgres.reserve import AS_WAL_SENDER
from pgstead.agent.postgres.wal_positions import COPIED_AT, SLOT_LACKS_WAL

STATE_QUERY = f"""
SELECT pg_is_in_recovery(), pg_last_wal_receive_lsn(),
  greatest(pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn(), 0),
  EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'
    AND wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream')),
  substring(' ' || current_setting('primary_conninfo') FROM ' host=''?([^ '']+)'),
  (SELECT sender_host FROM pg_stat_get_wal_receiver()),
  pg_read_file('{COPIED_AT}', 0, 100, true),
  (SELECT count(*) FROM pg_get_replication_slots() WHERE plugin IS NOT NULL AND NOT temporary
    AND slot_name !~ '^pg(stead|_[0-9]+_sync)_' AND wal_status <> 'lost'
    AND NOT {SLOT_LACKS_WAL})"""  # noqa: S608 - a constant
"""For `wal_report`. A standby starts its WAL receiver only when it has replayed its own WAL."""

END_QUERY = "IDENTIFY_SYSTEM"
"""Only this command of the replication protocol gives a standby's timeline with its position."""

END_READERS = """
SELECT pg_terminate_backend(reader.pid) FROM pg_stat_activity AS reader, pg_stat_activity AS replay
WHERE replay.backend_type = 'startup' AND reader.backend_type = 'client backend'
  AND reader.xact_start < now() - interval '1 second'
  AND CASE WHEN replay.wait_event_type = 'Lock' THEN reader.pid IN (
      SELECT held.pid FROM pg_locks AS held JOIN pg_locks AS wanted USING (database, relation)
      WHERE wanted.pid = replay.pid AND NOT wanted.granted)
    ELSE replay.wait_event ~ '^(RecoveryConflict|BufferPin)' END"""
"""Ends older transactions if replay waits for readers; `pg_blocking_pids` does not know of that.

A query may hold up replay for `max_standby_streaming_delay`. A standby is promoted, or acknowledges
a new leader's commits, only after it has replayed the former timeline to its end.
"""

ANSWER_SECONDS = 3.0


def wal_report(state: list[str], identity: list[str]) -> WalReport:
    """From the rows of `STATE_QUERY` and of `END_QUERY`, as texts, asked in this order."""
    recovering, received, backlog, waits_for_wal, configured, sender, copied_at, slots = state
    end = WalEnd(int(identity[1]), parse_lsn(identity[2]))
    # WAL that it has received on a later timeline is not part of `end` before replay is there.
    has_streamed = bool(received) and parse_lsn(received) <= end.position
    return WalReport(
        end,
        primary=recovering != "t",
        replayed=has_streamed or waits_for_wal == "t",
        catching_up=bool(copied_at) and end < WalEnd(*map(int, copied_at.split())),
        source=configured if sender in ("", configured) else "",
        backlog=int(backlog),
        slots=int(slots),
    )


def relayed_text(report: WalReport, term: int) -> str:
    """For a member's key in etcd. The report must have been read after the `term` began."""
    fields = {**vars(report), "term": term}
    del fields["slots"]  # the guard of pgstead 0.4.0 takes no other fields
    return json.dumps(fields)


def relay_report(etcd: Etcd, member: LocalMember, term: int, lease: int) -> None:
    """Report through etcd to a guard that waits: a changed password may keep it from asking."""
    with closing(wal_session(member)) as session:
        key, text = WAL_REPORT_KEYS + member.name, relayed_text(read_wal_report(session), term)
    etcd.write({key: text}, leases={key: lease})


def relayed_reports(view: EtcdView) -> dict[str, WalReport]:
    """What the members' own agents have reported in this term, for a guard that cannot ask them."""
    reports = {}
    for key in view.keys:
        fields = key.startswith(WAL_REPORT_KEYS) and stored_json(view.keys, key)
        if fields and fields.pop("term") == view.term:
            end = WalEnd(*fields.pop("end"))
            reports[key.removeprefix(WAL_REPORT_KEYS)] = WalReport(end, **fields)
    return reports


def wal_session(member: LocalMember, address: str | None = None) -> SqlSession:
    """A session for `read_wal_report`. It needs no free connection for clients."""
    return SqlSession(member, address, crowded=False, **AS_WAL_SENDER)


def read_wal_report(session: SqlSession) -> WalReport:
    """Raises `SqlError`."""
    return wal_report(session.rows(STATE_QUERY)[0], session.rows(END_QUERY)[0])


def read_wal_reports(member: LocalMember, addresses: Mapping[str, str]) -> dict[str, WalReport]:
    """The reports of the members that answer in time, by name."""

    def ask(name: str) -> WalReport:
        with closing(wal_session(member, addresses[name])) as session:
            return read_wal_report(session)

    answers = zip(addresses, ask_all(ask, list(addresses), ANSWER_SECONDS))
    return {name: answer for name, answer in answers if isinstance(answer, WalReport)}
