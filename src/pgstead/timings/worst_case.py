"""The longest write outage for each fault of `pgstead drill`, for a client that reconnects.

A bound is the sum of its steps. Settings limit most of them; for the others a limit is assumed, for
machines that are not overloaded, with little WAL to replay: at least twice what was measured.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from types import MappingProxyType

from pgstead.timings.settings import Balancer, Etcd, Patroni, Replication, Server, Settings
from pgstead.timings.table import HAPROXY, PATRONI
from pgstead.timings.watchdog import gap_with_quorum, resets_healthy_leader

LESSOR = "etcd, server/lease/lessor.go"
RAFT = "etcd, raft/raft.go: an election timeout is drawn from once to twice its setting"
HA = "Patroni, patroni/ha.py"
ASSUMED = "assumed"

LEASE_CHECK = 0.5
"""etcd checks for expired leases every half second."""

RACE = 2.0
"""Members that do not answer are asked with a timeout of two seconds."""

DEMOTED = 2.0
"""Seconds that a leader pauses after a handover before it follows the new one (`demote`)."""

PROMOTION = 2.0
REPLAY = 3.0
STOP = 3.0
PROCESS = 3.0
BALANCER_PROCESS = 1.0
BOOT = 10.0
ANSWER = 0.2

KERNEL_GIVES_UP = 924.6
"""Seconds until Linux gives up on unacknowledged data by default: tcp_retries2 is 15 (the kernel's
ip-sysctl documentation)."""

OUTAGE = 60.0
"""Seconds that the drill keeps all of etcd down."""


@dataclass(frozen=True, slots=True)
class Term:
    """A step: how long it takes at most, what happens, and the source of the figure."""

    seconds: float
    words: str
    source: str


@dataclass(frozen=True, slots=True)
class Bound:
    """How long writes stop at most; `endless` says what ends an outage that has no limit."""

    terms: tuple[Term, ...] = ()
    endless: str | None = None
    note: str = ""

    @property
    def seconds(self) -> float | None:
        """The sum; None if there is no limit."""
        return None if self.endless else round(sum(term.seconds for term in self.terms), 3)

    @property
    def reason(self) -> str:
        """The sum in words, e.g. `20 s the leader's lease runs out + 0.5 s ...`."""
        words = self.endless or " + ".join(
            f"{term.seconds:g} s {term.words}" for term in self.terms
        )
        return f"{words}; {self.note}" if words and self.note else words or self.note

    @property
    def sources(self) -> tuple[str, ...]:
        """The sources of the figures, each once."""
        return tuple(dict.fromkeys(term.source for term in self.terms))


def total(*parts: Iterable[Term], note: str = "") -> Bound:
    """The sum of these terms."""
    return Bound(tuple(term for part in parts for term in part), note=note)


def until(words: str) -> Bound:
    """No limit: writes stop until what the words say."""
    return Bound(endless=words)


def no_outage(why: str) -> Bound:
    """Writes do not stop."""
    return Bound(note=why)


def lease(patroni: Patroni) -> Iterator[Term]:
    """The leader's lease ends, which was renewed just before, and etcd deletes its key."""
    yield Term(patroni.ttl, "the leader's lease, just renewed, expires", PATRONI)
    yield Term(LEASE_CHECK, "etcd checks for expired leases", LESSOR)


def race(patroni: Patroni) -> Iterator[Term]:
    """Standbys see that there is no leader, and find the one that takes over."""
    yield Term(patroni.loop_wait, "a standby ends its round", PATRONI)
    yield Term(RACE, "members that do not answer are asked", HA)


def promotion() -> Iterator[Term]:
    """PostgreSQL ends its recovery."""
    yield Term(PROMOTION, "a standby is promoted", ASSUMED)


def replay() -> Iterator[Term]:
    """PostgreSQL is promoted once it has replayed all that it received."""
    yield Term(REPLAY, "the standby replays what it has of the load", ASSUMED)


def demotion() -> Iterator[Term]:
    """The former leader comes back as a standby."""
    yield Term(DEMOTED, "the former leader, which has to confirm writes, pauses", HA)
    yield Term(PROCESS, "it starts as a standby, and streams", ASSUMED)


def seen_up(balancer: Balancer | None) -> Iterator[Term]:
    """The load balancer sees the new primary; clients that know all members look themselves."""
    if balancer is None:
        return
    pauses = balancer.downinter + (balancer.rise - 1) * balancer.fastinter
    seconds = pauses + balancer.rise * ANSWER
    yield Term(seconds, "the load balancer sees it (downinter, rise)", HAPROXY)


def marked_down(balancer: Balancer) -> Term:
    """The load balancer notices a silent member and sends it no more sessions."""
    attempt = min(balancer.check_timeout, balancer.inter) + balancer.check_timeout
    seconds = balancer.inter + attempt + (balancer.fall - 1) * (balancer.fastinter + attempt)
    return Term(seconds, "the load balancer marks the old one down (inter, fall)", HAPROXY)


def election(etcd: Etcd) -> Iterator[Term]:
    """An election, whose winner gives each lease its whole length again."""
    yield Term(2 * etcd.election_timeout, "etcd elects a leader", RAFT)
    yield Term(etcd.election_timeout, "its new leader extends the leases", LESSOR)


def takeover(settings: Settings, patroni: Patroni) -> Iterator[Term]:
    """Everything that follows once the lease has ended."""
    yield from race(patroni)
    yield from promotion()
    yield from seen_up(settings.balancer)


ALONE = until("until the machine is back: there is no standby that could take over")

RESET = "the watchdog may reset the leader while Patroni waits for etcd"

NEED_A_STANDBY = frozenset(
    (
        "leader-dead",
        "leader-unplugged",
        "leader-frozen",
        "postgres-frozen",
        "bulk-load",
        "bulk-load-frozen",
        "both-leaders-dead",
        "switchover",
    )
)


def worst_cases(settings: Settings) -> Mapping[str, Bound]:
    """The bound for each fault, by its name; empty for a stack without Patroni."""
    if settings.patroni is None:
        return {}
    patroni = settings.patroni
    alone = settings.replication is not None and settings.replication.leading == 1
    return {
        fault: ALONE if alone and fault in NEED_A_STANDBY else formula(settings, patroni)
        for fault, formula in FAULTS.items()
    }


def outage_of_a_dead_leader(settings: Settings) -> float:
    """What a target in seconds limits; infinite where no member can take over."""
    found = worst_cases(settings)["leader-dead"].seconds
    return math.inf if found is None else found


def _postgres_killed(settings: Settings, patroni: Patroni) -> Bound:
    noticed = Term(patroni.loop_wait, "Patroni's next round sees it", PATRONI)
    if patroni.primary_start_timeout:
        waits = Term(
            patroni.primary_start_timeout,
            "it may take to start (primary_start_timeout)",
            PATRONI,
        )
        note = "much less where PostgreSQL starts again by itself"
        return total([noticed, waits], _handed_over(settings, patroni), note=note)
    return total([noticed], _handed_over(settings, patroni))


def _handed_over(settings: Settings, patroni: Patroni) -> list[Term]:
    """A living leader gives up its lease by itself."""
    again = Term(patroni.loop_wait, "a standby's round to take the lease", PATRONI)
    return [again, *promotion(), *seen_up(settings.balancer)]


def _leader_dead(settings: Settings, patroni: Patroni) -> Bound:
    return unhung(settings, total(lease(patroni), takeover(settings, patroni)), "dead")


def _frozen(settings: Settings, patroni: Patroni) -> Bound:
    over = total(lease(patroni), takeover(settings, patroni))
    return unhung(settings, over, "frozen")


def _under_load(settings: Settings, patroni: Patroni, what: str) -> Bound:
    if settings.replication is not None and not settings.replication.synchronous:
        return until(
            "until the machine is back, where standbys lack more than maximum_lag_on_failover"
        )
    over = total(lease(patroni), replay(), takeover(settings, patroni))
    return unhung(settings, over, what)


def unhung(settings: Settings, over: Bound, what: str) -> Bound:
    """That bound, or a longer one if a client's session hangs on the old primary for longer."""
    balancer = settings.balancer
    if balancer is None:
        return over
    down = marked_down(balancer)
    if balancer.shutdown_sessions:
        longer = [down, *seen_up(balancer)]
    elif what == "dead" and balancer.tcp_user_timeout:
        gone = "unacknowledged data closes the session (tcp_user_timeout)"
        longer = [Term(balancer.tcp_user_timeout, gone, HAPROXY)]
    else:
        words = f"a session hangs on the {what} member, since sessions are not cut"
        limit = min(balancer.idle, KERNEL_GIVES_UP) if what == "dead" else balancer.idle
        longer = [Term(limit, words, HAPROXY)]
    other = total(longer)
    return max(over, other, key=lambda bound: bound.seconds or 0.0)


def _patroni_killed(settings: Settings, patroni: Patroni) -> Bound:
    del patroni  # which keeps its lease meanwhile: PROCESS is far less than the least ttl
    back = Term(PROCESS, "its supervisor starts it again", ASSUMED)
    return total([back], seen_up(settings.balancer))


def _switchover(settings: Settings, patroni: Patroni) -> Bound:
    limit = patroni.primary_stop_timeout or STOP
    stop = Term(min(limit, STOP), "PostgreSQL stops, after a checkpoint", ASSUMED)
    over = total([stop], _handed_over(settings, patroni))
    replication = settings.replication
    if replication and replication.strict and not replication.has_spare_standby:
        # The new leader needs the former one to confirm its writes.
        return max(over, total([stop], demotion()), key=lambda bound: bound.seconds or 0.0)
    return over


def _standby_lost(settings: Settings, patroni: Patroni, *, synchronous: bool) -> Bound:
    replication = settings.replication
    if replication is None or not replication.synchronous:
        return no_outage("no standby has to confirm a write")
    if replication.has_spare_standby and (replication.quorum or not synchronous):
        return no_outage("enough other standbys confirm writes")
    return _without_confirmation(settings, patroni, replication, replication.members - 2)


def _without_confirmation(
    settings: Settings, patroni: Patroni, replication: Replication, left: int
) -> Bound:
    """Writes wait until Patroni asks others for confirmation, or nobody."""
    if replication.strict and left <= 0:
        return until("until a standby is back: replication is strict, and no other is there")
    noticed = Term(_silence(settings.server), "the primary notices", "PostgreSQL's manual, 20.6.1")
    named = Term(2 * patroni.loop_wait, "Patroni asks other standbys", PATRONI)
    return total([noticed, named])


def _silence(server: Server | None) -> float:
    """Seconds until a primary gives a silent standby up; PostgreSQL's default is 60."""
    if server is None:
        return 60.0
    return server.wal_sender_timeout or KERNEL_GIVES_UP


def _resets_without_etcd(settings: Settings, patroni: Patroni) -> bool:
    return settings.has_watchdog and resets_healthy_leader(patroni, settings.etcd)


def _reset(settings: Settings, patroni: Patroni) -> Bound:
    return replace(_leader_dead(settings, patroni), note=RESET)


def _cut_from_etcd(settings: Settings, patroni: Patroni) -> Bound:
    if _resets_without_etcd(settings, patroni):
        return _reset(settings, patroni)
    if patroni.failsafe_mode:
        return no_outage("failsafe_mode: every member confirms the leader")
    return total(lease(patroni), takeover(settings, patroni))


def _cut_from_standbys(settings: Settings, patroni: Patroni) -> Bound:
    replication = settings.replication
    if replication is None or not replication.synchronous:
        return no_outage("no standby has to confirm a write")
    if replication.strict:
        return until(
            "until the cut is healed: the leader keeps its lease, and no standby can confirm writes"
        )
    return _without_confirmation(settings, patroni, replication, 0)


def _cut_from_balancer(settings: Settings, patroni: Patroni) -> Bound:
    del patroni
    if settings.balancer is None:
        return no_outage("there is no load balancer")
    return until("until the cut is healed: to Patroni, all is well")


def _etcd_member_dead(settings: Settings, patroni: Patroni) -> Bound:
    if _bears_no_loss(settings.etcd):
        return _etcd_down(settings, patroni)
    if _resets_with_quorum(settings, patroni):
        return _reset(settings, patroni)
    return no_outage("the other etcd members keep their quorum")


def _resets_with_quorum(settings: Settings, patroni: Patroni) -> bool:
    gap = gap_with_quorum(patroni, settings.etcd)
    return settings.has_watchdog and patroni.watchdog_timeout < gap


def _bears_no_loss(etcd: Etcd | None) -> bool:
    return etcd is not None and etcd.members <= 2  # noqa: PLR2004 - two need both for a quorum


def _etcd_leader_dead(settings: Settings, patroni: Patroni) -> Bound:
    etcd = settings.etcd
    if etcd is None:
        return no_outage("as long as etcd elects within retry_timeout")
    if _bears_no_loss(etcd):
        return _etcd_down(settings, patroni)
    if _resets_with_quorum(settings, patroni):
        return replace(_both_leaders_dead(settings, patroni), note=RESET)
    if patroni.failsafe_mode or 2 * etcd.election_timeout < patroni.retry_timeout:
        return no_outage("etcd elects within retry_timeout")
    return total(election(etcd), _handed_over(settings, patroni))


def _both_leaders_dead(settings: Settings, patroni: Patroni) -> Bound:
    etcd = settings.etcd
    first = election(etcd) if etcd else ()
    over = total(first, lease(patroni), takeover(settings, patroni))
    return unhung(settings, over, "dead")


def _etcd_down(settings: Settings, patroni: Patroni) -> Bound:
    if patroni.failsafe_mode and not _resets_without_etcd(settings, patroni):
        return no_outage("failsafe_mode: every member confirms the leader")
    return _without_etcd(settings, patroni)


def _without_etcd(settings: Settings, patroni: Patroni) -> Bound:
    """The leader steps down, and takes over again once etcd is back."""
    away = Term(OUTAGE, "etcd is unavailable", "the drill")
    first = election(settings.etcd) if settings.etcd else ()
    if _resets_without_etcd(settings, patroni):
        return total([away], first, lease(patroni), takeover(settings, patroni), note=RESET)
    return total([away], first, _handed_over(settings, patroni))


def _balancer_killed(settings: Settings, patroni: Patroni) -> Bound:
    del patroni
    balancer = settings.balancer
    if balancer is None:
        return no_outage("there is no load balancer")
    back = Term(BALANCER_PROCESS, "its supervisor starts it again", ASSUMED)
    first = Term(balancer.inter + ANSWER, "its first checks", HAPROXY)
    return total([back, first])


def _disk_full(settings: Settings, patroni: Patroni) -> Bound:
    del settings, patroni
    return until(
        "until there is free disk space again: PostgreSQL refuses writes and runs on, and the"
        " lease is"
        " renewed; where it crashes for lack of space, as postgres-killed"
    )


def _restore(settings: Settings, patroni: Patroni) -> Bound:
    del settings, patroni
    return no_outage("the copy is a server of its own, with the lowest priority")


def _clock_ahead(settings: Settings, patroni: Patroni) -> Bound:
    del settings, patroni
    return no_outage("leases and checks use monotonic clocks")


def _clock_back(settings: Settings, patroni: Patroni) -> Bound:
    """Patroni plans its next round by the wall clock (patroni/__main__.py, schedule_next_run)."""
    why = "the leader's next round comes late, by as much as its clock was set back"
    return replace(_frozen(settings, patroni), note=why)


def _all_dead(settings: Settings, patroni: Patroni) -> Bound:
    boot = Term(BOOT, "servers start, once their machines run", ASSUMED)
    first = election(settings.etcd) if settings.etcd else ()
    return total([boot], first, lease(patroni), takeover(settings, patroni))


Formula = Callable[[Settings, Patroni], Bound]

_CUTS: Mapping[str, Formula] = MappingProxyType(
    {
        "cut-etcd": _cut_from_etcd,
        "cut-standbys": _cut_from_standbys,
        "cut-load-balancer": _cut_from_balancer,
    }
)

FAULTS: Mapping[str, Formula] = MappingProxyType(
    {
        "postgres-killed": _postgres_killed,
        "patroni-killed": _patroni_killed,
        "load-balancer-killed": _balancer_killed,
        "leader-dead": _leader_dead,
        "standby-dead": partial(_standby_lost, synchronous=False),
        "synchronous-standby-dead": partial(_standby_lost, synchronous=True),
        "etcd-member-dead": _etcd_member_dead,
        "etcd-leader-dead": _etcd_leader_dead,
        "both-leaders-dead": _both_leaders_dead,
        "all-dead": _all_dead,
        "leader-unplugged": _leader_dead,
        "leader-frozen": _frozen,
        "postgres-frozen": _frozen,
        "bulk-load": partial(_under_load, what="dead"),
        "bulk-load-frozen": partial(_under_load, what="frozen"),
        "switchover": _switchover,
        "restore": _restore,
        "etcd-down": _etcd_down,
        "etcd-and-replica-down": _without_etcd,  # failsafe_mode needs every member
        **{f"{cut}{way}": _CUTS[cut] for cut in _CUTS for way in ("", "-sent", "-received")},
        "disk-full": _disk_full,
        "clock-ahead": _clock_ahead,
        "clock-back": _clock_back,
    }
)
"""The formula of each fault, by the name that `pgstead drill` knows it by."""
