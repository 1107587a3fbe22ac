"""Why a cluster has no leader, and why a member could not take over: for `status` and alerts."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from pgstead.agent.alerts.news import LEADERLESS, SUCCESSION
from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.keys import RECOVERY
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.failover.proof import Roster, addresses_of, awaited_words
from pgstead.agent.failover.succession import awaited_members, lacks_leader
from pgstead.agent.failover.wal_reports import read_wal_reports
from pgstead.agent.health.finding import TAKEOVER, Finding
from pgstead.agent.health.problems import NO_LEADER


def leaderless_problem(without_watchdog: Sequence[str], words: str = NO_LEADER) -> Finding:
    """It names the members whose Patroni says `watchdog_failed`; their agents add the cause."""
    if without_watchdog:
        words += f": the watchdog does not work on {', '.join(without_watchdog)}"
    return Finding(words, LEADERLESS)


def waiting_problems(awaited: Sequence[str], file: object) -> list[Finding]:
    """For whom the cluster waits, and the two ways on; nothing if it waits for nobody."""
    text = f"no member can be promoted: {awaited_words(awaited)}"
    hint = f"run `pgstead failover {file}`, which shows what may be lost"
    if RECOVERY not in awaited:
        hint = f"bring {awaited[0] if len(awaited) == 1 else 'them'} back, or {hint}"
    return [Finding(text, SUCCESSION, hint)] if awaited else []


def takeover_problem(machine: str, reasons: Sequence[str]) -> Finding:
    words = f"{machine} could not take over as the leader: {'; '.join(reasons)}"
    return Finding(words, TAKEOVER, machine=machine)


def read_view(member: LocalMember) -> EtcdView | None:
    """The cluster's keys, with that member's login; None if no member of etcd answers."""
    assert member.etcd is not None  # noqa: S101 - it is a member of a cluster
    with closing(Etcd(member.etcd, member.address, timeout=2.0)) as etcd:
        for _ in member.etcd.endpoints:
            with suppress(OSError):
                return etcd_view(etcd.read())
    return None


def ask_awaited(member: LocalMember, view: EtcdView | None, roster: Roster) -> tuple[str, ...]:
    """The `awaited_members`, as that member's machine sees them. It needs no agent."""
    if view is None or not lacks_leader(view):
        return ()
    return awaited_members(view, roster, read_wal_reports(member, addresses_of(view, roster)))
