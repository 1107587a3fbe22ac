"""The task `succession`: sees to it that a member can take over, and that one does.

On the leader, it keeps the note that lets the guard do with fewer witnesses. Without a leader, it
nominates a member that provably has every commit, or reports for whom the cluster waits.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any

from pgstead.agent.common.wal import WalEnd, parse_lsn, timeline_of
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import HOLD_KEY, LAST_LEADER_KEY, TIMELINE_TASK
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.failover.leader_key import give_leader_key
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import addresses_of, awaited_words, roster_from
from pgstead.agent.failover.succession import (
    LeaderState,
    awaited_members,
    is_holder_stuck,
    leader_note,
    nominee,
)
from pgstead.agent.failover.wal_reports import END_READERS, read_wal_reports, relay_report
from pgstead.agent.postgres.standby_settings import ALIAS, IS_STANDBY, MEMBER_NAME

_ROUND_SECONDS = 2.0

_LEADER_QUERY = f"""
SELECT pg_walfile_name(at), at, current_setting('synchronous_standby_names'), {MEMBER_NAME},
  flush_lsn
FROM pg_current_wal_flush_lsn() AS at LEFT JOIN pg_stat_replication ON flush_lsn IS NOT NULL
  AND {IS_STANDBY}"""  # noqa: S608 - made of constants


@task("succession")
def run_succession(agent: Agent, settings: Mapping[str, Any]) -> None:
    with closing(agent.etcd(patient=True)) as etcd:
        succession = _Succession(agent, etcd, settings)
        while True:
            with suppress(OSError):  # `status` and the alerts name an etcd or a server that is down
                succession.round()
            agent.pause(_ROUND_SECONDS)


class _Succession:
    def __init__(self, agent: Agent, etcd: Etcd, settings: Mapping[str, Any]) -> None:
        self._agent, self._member, self._etcd = agent, agent.member, etcd
        self._roster = roster_from(settings["roster"])
        self._led_at = time.monotonic()
        """When a member last had the leader key."""
        self._down_since: dict[int, float] = {}
        """By term: since when the server of a member that is to be promoted has not run."""
        self._awaited: tuple[str, ...] = ()
        self._was_settled = False

    def round(self) -> None:
        was_settled, self._was_settled = self._was_settled, self._agent.is_settled
        if was_settled and self._was_settled:
            self._led_at = time.monotonic()
            return
        view, now = etcd_view(self._etcd.read()), time.monotonic()
        leader, own = view.members.get(view.leader), view.members.get(self._member.name)
        if view.leader:
            self._led_at = now
        # Patroni keeps the key for ever if only the former leader could take over.
        is_due = view.cluster.sync and view.cluster.sync.leader != view.leader
        since = self._down_since.get(view.term, now)
        self._down_since = {view.term: since} if is_due and leader and not leader.running else {}
        if self._down_since and now - since > view.cluster.ttl:
            view = replace(view, unfit={**view.unfit, view.leader: ""})
        if not view.cluster.is_strict:
            self._wait_for(())
        elif is_holder_stuck(view):
            self._without_leader(view, patronis_turn=False)
        elif leader is None or not leader.primary:
            self._without_leader(
                view, patronis_turn=now - self._led_at < 3 * view.cluster.loop_wait
            )
        else:
            self._wait_for(())
            if leader is own:
                self._note(view)
            elif own and own.eligible and (not own.streams or own.timeline != leader.timeline):
                # It acknowledges no commit until it has replayed its own WAL, and streams again.
                with closing(SqlSession(self._member, crowded=True)) as session:
                    session.rows(END_READERS)

    def _without_leader(self, view: EtcdView, *, patronis_turn: bool) -> None:
        if self._agent.lease and self._member.name in view.guard_awaits:
            with suppress(OSError):
                relay_report(self._etcd, self._member, view.term, self._agent.lease)
        reports = read_wal_reports(self._member, addresses_of(view, self._roster))
        self._wait_for(awaited_members(view, self._roster, reports))
        member = "" if patronis_turn else nominee(view, self._roster, reports)
        if member and give_leader_key(
            self._etcd, member, view.revisions("leader", "config", HOLD_KEY)
        ):
            why = f"{view.leader} is sick" if view.leader else "Patroni elected nobody"
            self._agent.event(
                "done",
                f"gave the leader key to {member}: {why}, and the members that answer have every"
                " acknowledged commit",
                quiet=TIMELINE_TASK in self._agent.reports,
            )

    def _wait_for(self, members: tuple[str, ...]) -> None:
        """The event waits for a second look, since a clean failover passes through this state."""
        lasts = members == self._awaited
        self._awaited = members
        if lasts and list(members) != self._agent.reports["succession"].get("awaits", []):
            self._agent.report("succession", awaits=list(members) or None)
            if members:
                self._agent.event("seen", f"no member can be promoted: {awaited_words(members)}")

    def _note(self, view: EtcdView) -> None:
        last = view.last_leader
        if last and last.since and self._roster.candidates >= set(last.standbys):
            return
        note = leader_note(self._member.name, view, self._roster, self._leader_state())
        if note and note != last:
            unchanged = view.revisions("leader", "sync", LAST_LEADER_KEY)
            self._etcd.write({LAST_LEADER_KEY: note.to_json()}, unchanged=unchanged)

    def _leader_state(self) -> LeaderState:
        with closing(SqlSession(self._member, crowded=True)) as session:
            rows = session.rows(_LEADER_QUERY)
        segment, position, setting = rows[0][:3]
        quorum = re.fullmatch(r"ANY (\d+) \((.+)\)", setting.replace(ALIAS, ""))
        return LeaderState(
            WalEnd(timeline_of(segment), parse_lsn(position)),
            waits_for=int(quorum[1]) if quorum else 0,
            names=frozenset(name.strip('" ') for name in quorum[2].split(","))
            if quorum
            else frozenset(),
            flushed={name: parse_lsn(flushed) for *_, name, flushed in rows if flushed},
        )
