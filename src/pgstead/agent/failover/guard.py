"""The promotion guard: holds a promotion back until it is proved that no commit is lost.

Patroni runs it as `pre_promote`, after it has taken the leader key, and keeps that key meanwhile.
It needs no agent. `succession.guard_step` decides, and this file observes and acts.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from datetime import datetime

from pgstead.agent.common.files import write_durably
from pgstead.agent.common.wait import ask_all, wait_until
from pgstead.agent.common.wal import WalEnd, format_lsn, segment_at
from pgstead.agent.daemon.etcd import Etcd, EtcdError
from pgstead.agent.daemon.keys import ACCEPTED_LOSS_KEY, AWAITED_KEY
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.cluster import Mode, Sync
from pgstead.agent.failover.leader_key import give_leader_key
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import Roster, WalReport, addresses_of
from pgstead.agent.failover.succession import (
    AwaitProof,
    FetchWal,
    HandOver,
    Promote,
    guard_step,
    promotion_record,
)
from pgstead.agent.failover.wal_reports import (
    END_READERS,
    read_wal_report,
    relayed_reports,
    wal_session,
)
from pgstead.agent.patroni.skipped_timelines import newest_history, taken_timeline
from pgstead.agent.postgres.standby_settings import COMMITS, any_of
from pgstead.agent.postgres.wal_positions import UNPROVED_AT

_PATIENT_SECONDS = 1.0
"""For the other members to report, before the key is given to one that is ahead."""

_SERVER_DOWN_SECONDS = 10.0
"""Patroni starts no server while this program runs."""

_SEGMENT_SIZE = "SELECT setting FROM pg_settings WHERE name = 'wal_segment_size'"
_RECEIVERS = "SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'walreceiver'"


class PromotionRefused(Exception):
    """This server must not be promoted now."""


def _pause(began: float) -> float:
    """Seconds between two questions: short while a clean failover waits for them."""
    return 0.01 if time.monotonic() - began < 2 * _PATIENT_SECONDS else 0.25


def _say(text: str) -> None:
    print(f"promotion guard: {text}", file=sys.stderr, flush=True)


class _Peer(threading.Thread):
    """Keeps asking another member, so that one that hangs holds up no other."""

    def __init__(self, session: SqlSession) -> None:
        super().__init__(daemon=True)
        self.report: WalReport | None = None
        self._session, self._began = session, time.monotonic()
        self.start()

    def run(self) -> None:
        errors: set[str] = set()
        while True:
            try:
                self.report = read_wal_report(self._session)
                if self.report.backlog:
                    self._session.rows(END_READERS)
                time.sleep(_pause(self._began))
            except SqlError as error:
                self.report = None
                if time.monotonic() - self._began > _PATIENT_SECONDS and str(error) not in errors:
                    errors.add(str(error))
                    _say(f"cannot ask a member: {error}")
                time.sleep(0.25)


class PromotionGuard:
    """The promotion must take the timeline `number`. `timeline` is that too, or 0 without a proof.

    `backlog` is whether a member has yet to replay WAL, so that its readers may delay writes.
    """

    def __init__(self, member: LocalMember, roster: Roster) -> None:
        assert member.etcd is not None  # noqa: S101 - only Patroni members are promoted
        self.number, self.timeline, self.backlog = 0, 0, False
        self._member, self._roster = member, roster
        self.etcd = Etcd(member.etcd, member.address, timeout=1.0, patient=True)
        self._own = wal_session(member)
        self._peers: dict[str, _Peer] = {}
        self.sessions: dict[str, SqlSession] = {"": self._own}
        """By address; the own one has none. A handover opens them beforehand, and `etcd` too."""
        self._began = self._answered = 0.0
        self._view: EtcdView | None = None
        self._view_at, self._last_message = 0.0, ""

    def wait_for_proof(self) -> None:
        """Return when this server may be promoted. Raises `PromotionRefused`."""
        patroni = os.getppid()
        self._began = self._answered = time.monotonic()
        self._ask(self._roster.addresses)
        while os.getppid() == patroni:
            try:
                if self._round():
                    return
            except OSError as error:
                self._view = None
                self._say_once(f"cannot check yet: {error}")
                if isinstance(error, SqlError) and self._is_down():
                    raise PromotionRefused("its PostgreSQL does not answer") from error
            time.sleep(_pause(self._began))
        raise PromotionRefused("its Patroni has ended")

    def _is_down(self) -> bool:
        return time.monotonic() - self._answered > _SERVER_DOWN_SECONDS

    def _round(self) -> bool:
        view, me = self._read_view(), self._member.name
        if not view.cluster.is_strict:
            self._view = None
            return self.etcd.write(self._reserve(view), unchanged=view.revisions("leader"))
        if view.leader != me:
            for peer in self._peers.values():  # they now follow another member
                peer.report = None
            # Patroni ends this program when it sees that, unless it is paused. After a refusal it
            # would stay out of elections for `ttl`.
            if time.monotonic() - self._answered > view.cluster.ttl:
                raise PromotionRefused("it has lost the leader key")
            return False
        self._ask(addresses_of(view, self._roster))
        # The own report is the last, since the others may stream from this server.
        asked = {name: report for name, peer in self._peers.items() if (report := peer.report)}
        reports = {**relayed_reports(view), **asked}
        own = reports[me] = self._own_report()
        self._answered = time.monotonic()
        if own.backlog:
            self._own.rows(END_READERS)
        self.backlog = any(report.backlog or not report.replayed for report in reports.values())
        patient = self._answered - self._began < _PATIENT_SECONDS
        step = guard_step(me, view, self._roster, reports, patient=patient)
        if isinstance(step, AwaitProof):
            if not patient:
                self._tell_awaited(view, step.members)
            return False
        self._view = None
        if isinstance(step, HandOver) and give_leader_key(
            self.etcd, step.member, view.revisions("leader")
        ):
            _say(f"{step.member} is the better candidate, and gets the leader key")
        elif isinstance(step, FetchWal):
            self._say_once(f"copying the WAL of {step.member}, which has more but cannot lead")
            self._fetch(addresses_of(view, self._roster)[step.member], own.end)
        return isinstance(step, Promote) and self._record(view, reports, step)

    def _tell_awaited(self, view: EtcdView, members: tuple[str, ...]) -> None:
        """In Patroni's log, and in etcd for `status` and the alerts."""
        self._say_once(f"waiting for {', '.join(members) or 'its own replay'}")
        if members != view.guard_awaits:
            self._view, note = None, json.dumps({"term": view.term, "members": members})
            self.etcd.write({AWAITED_KEY: note}, unchanged=view.revisions("leader"))

    def _own_report(self) -> WalReport:
        """A server that hangs must not keep the leader key from the others."""
        (answer,) = ask_all(read_wal_report, [self._own], _SERVER_DOWN_SECONDS)
        if isinstance(answer, TimeoutError):
            raise PromotionRefused("its PostgreSQL does not answer")
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _ask(self, addresses: Mapping[str, str]) -> None:
        for name, address in addresses.items():
            if name != self._member.name and name not in self._peers:
                session = self.sessions.get(address) or wal_session(self._member, address)
                self._peers[name] = _Peer(session)

    def _read_view(self) -> EtcdView:
        """The view may be a moment old: every step writes only if its keys are unchanged."""
        if self._view is None or time.monotonic() - self._view_at > 0.25:  # noqa: PLR2004
            self._view_at, view = time.monotonic(), etcd_view(self.etcd.read())
            if "config" not in view.keys:
                raise OSError("Patroni's configuration is not in etcd")
            self._view = self._with_former_sync(view)
        return self._view

    def _with_former_sync(self, view: EtcdView) -> EtcdView:
        """In the mode "on", Patroni has emptied `sync` just before. etcd has the former value."""
        cluster = view.cluster
        if cluster.mode is not Mode.SYNCHRONOUS or cluster.sync != Sync(self._member.name):
            return view
        former = None
        with suppress(EtcdError):  # etcd may have compacted its history
            keys = self.etcd.read(revision=view.keys["sync"].revision - 1)
            former = etcd_view(keys).cluster.sync
        return replace(view, cluster=replace(cluster, sync=former))

    def _reserve(self, view: EtcdView, *timelines: int) -> dict[str, str]:
        """Choose a `number` that nobody has used. Returns what to write to etcd for it."""
        key, taken = taken_timeline(view.keys)
        own = newest_history(self._member.data)
        self.number = 1 + max(taken, own, view.last_timeline, *timelines)
        return {key: str(self.number)}

    def _record(self, view: EtcdView, reports: Mapping[str, WalReport], step: Promote) -> bool:
        """Note the promotion in etcd before it happens; False if the view is out of date."""
        now, end = datetime.now().astimezone().isoformat(), reports[self._member.name].end
        reserved = self._reserve(view, *(report.end.timeline for report in reports.values()))
        timeline, put, unchanged = promotion_record(
            self._member.name, view, reports, step, now, least=self.number
        )
        put.update(reserved)
        used_up = [ACCEPTED_LOSS_KEY, AWAITED_KEY]
        written = self.etcd.write(put, delete=used_up, unchanged=unchanged)
        if written:
            self.timeline = timeline
            if not step.proved and reports[self._member.name].slots:
                with suppress(OSError):  # the promotion is recorded, and must go on
                    write_durably(f"{self._member.data}/{UNPROVED_AT}", str(end.timeline))
            how = (
                "it has every acknowledged commit"
                if step.proved
                else "a possible loss was accepted"
            )
            _say(f"promoting at {format_lsn(end.position)} on timeline {end.timeline}: {how}")
        return written

    def _fetch(self, address: str, end: WalEnd) -> None:
        """Copy the next segment that this server lacks, wholly or in part, into its pg_wal."""
        size = int(self._own.rows(_SEGMENT_SIZE)[0][0])
        with closing(wal_session(self._member, address)) as source:
            theirs = read_wal_report(source).end
            # The next record may go on in the segment after the one in which this WAL ends.
            for position in range(end.position // size * size, theirs.position, size)[:4]:
                name = segment_at(end.timeline, position, size)
                query = f"SELECT encode(pg_read_binary_file('pg_wal/{name}'), 'hex')"
                content = bytes.fromhex(source.rows(query)[0][0])
                if self._own_report().end != end:  # it gets WAL in another way
                    break
                write_durably(f"{self._member.data}/pg_wal/{name}", content, only_writer=True)
        # Replay looks into pg_wal only after the receiver, which may wait for a dead host, ends.
        for (pid,) in self._own.rows(_RECEIVERS):
            os.kill(int(pid), signal.SIGTERM)
        self._own.rows("SELECT pg_reload_conf()")  # it wakes the startup process
        wait_until(lambda: self._own_report().end > end, 2.0)

    def _say_once(self, text: str) -> None:
        if text != self._last_message:
            self._last_message = text
            _say(text)


def require_a_standby(member: LocalMember, roster: Roster) -> bool:
    """Make sure that commits will wait for a standby. Returns whether that had to be added.

    That is for a Patroni that has been running since before it got patroni/standby_names.py.
    """
    file = f"{member.data}/postgresql.conf"
    with open(file, encoding="utf-8", errors="surrogateescape") as stream:
        text = stream.read()
    if f"\n{COMMITS}" in text:
        return False
    write_durably(file, f"{text}\n{COMMITS} = '{any_of(roster.addresses)}'\n", only_writer=True)
    with closing(SqlSession(member, crowded=True)) as session:
        session.rows("SELECT pg_reload_conf()")
        if not wait_until(lambda: session.rows(f"SHOW {COMMITS}")[0][0], 10, 0.02):
            raise PromotionRefused("its commits would not wait for a standby")
    return True
