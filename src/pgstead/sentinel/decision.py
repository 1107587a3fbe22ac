"""Decides what to do about a leader, one step at a time. Pure: no I/O, no clock.

Every step follows from a fresh look and from what earlier looks prove; nothing else is
remembered. So a sentinel can stop after any step, and the next one continues from what it sees.

    for step in decide(look, me): act(step)
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from pgstead.agent.failover.cluster import LeaderKey
from pgstead.sentinel import invariants
from pgstead.sentinel.evidence import Evidence, is_overdue
from pgstead.sentinel.observation import Seen, all_standbys, obstacle
from pgstead.sentinel.steps import (
    Forget,
    Intervention,
    KeepWatching,
    Nominate,
    Note,
    PowerOff,
    Start,
    Step,
    SwitchHostOff,
    SwitchHostOn,
    TakeKey,
)

OFF_LOOKS = 2
"""Looks in a row that must find a machine off, since it may just be restarting. One is enough
if the sentinel powered it off itself."""

SILENT_LOOKS = 3
SILENT_SECONDS = 1.0
"""Looks in a row, and the seconds they must span, that must find a running leader silent."""

ELECTION_SECONDS = 3.0
"""Patroni elects a leader within `loop_wait` plus this, if it can: each member runs one loop, and
waits 2 s at most for the others' answers (patroni.ha)."""

Look = Callable[[bool], Seen]
"""Takes a fresh look; the argument says whether to ask every member."""

HELD = "is changing the stack"
NO_LEADER = "there is no leader: Patroni is electing one"
PAUSED, NO_QUORUM = "Patroni is paused", "etcd has no quorum"


def decide(look: Look, me: str) -> Iterator[Step]:
    """Give steps without end; do each before you ask for the next.

    `me` is this sentinel's name in etcd. Raises `invariants.Unsafe` instead of giving a step that
    breaks a rule.
    """
    evidence, closely = Evidence(), False
    while True:
        seen = look(closely)
        evidence = evidence.after(seen)
        step = judge(evidence, seen, me)
        invariants.check(step, evidence, seen, me)
        yield step
        closely = not isinstance(step, KeepWatching) or step.closely


def judge(evidence: Evidence, seen: Seen, me: str) -> Step:
    """The step that follows from this look and the evidence so far."""
    if reason := _reason_to_hold_still(seen):
        return KeepWatching(reason)
    step = _judge_leader(evidence, seen)
    if isinstance(step, KeepWatching):
        step = (
            _restart_if_nobody_leads(evidence, seen)
            or _nominate_if_nobody_leads(evidence, seen)
            or step
        )
    if isinstance(step, KeepWatching) and not step.closely:
        step = _restart_fenced(seen) or step
    if isinstance(step, Intervention) and seen.dcs and seen.dcs.active_sentinel != me:
        return KeepWatching(
            f"another sentinel is active: {seen.dcs.active_sentinel or 'none yet'}", closely=True
        )
    return step


def _reason_to_hold_still(seen: Seen) -> str:
    """Why nothing at all may be done now; empty if something may."""
    if seen.dcs is None:
        return f"{NO_QUORUM}: {seen.trouble}"
    if seen.dcs.paused:
        return PAUSED
    return f"{seen.held} {HELD}" if seen.held else ""


def _judge_leader(evidence: Evidence, seen: Seen) -> Step:
    key, machine = seen.key, seen.leader_machine
    if key is None:
        return KeepWatching(NO_LEADER)
    if machine is None:
        return KeepWatching(f"the leader, {key.member}, is not a member of this stack")
    if seen.leaders.on is None:
        return KeepWatching(
            f"cannot see whether {machine} is on, so its lease has to expire: {seen.leaders.reason}"
        )
    return _fence_if_lost(evidence, seen, key)


def _fence_if_lost(evidence: Evidence, seen: Seen, key: LeaderKey) -> Step:
    """What to do about a leader that may be off or silent."""
    machine, host = seen.machine_of[key.member], seen.leaders.host
    waits = _wait_while_on(evidence, seen) if seen.leaders.on else _wait_while_off(evidence, seen)
    if waits is not None and not _is_silent(evidence, seen):
        return waits
    if forbidden := _fencing_obstacle(seen):
        return KeepWatching(f"{machine} is not fenced: {forbidden}", closely=True)
    if not _is_noted(seen, machine):  # maybe while its standbys still have to notice
        return Note(machine, seen.leaders.boot)
    if waits is not None:
        return waits
    if not seen.leaders.on:
        return TakeKey(machine, key)
    return SwitchHostOff(machine, host.name) if host else PowerOff(machine, seen.leaders.boot)


def _wait_while_off(evidence: Evidence, seen: Seen) -> KeepWatching | None:
    """Why a leader whose machine is off is not fenced yet; None if it can be."""
    machine = seen.leader_machine
    if seen.leader_answers:
        return KeepWatching(
            f"the platform says that {machine} is off, but it answers", closely=True
        )
    enough = 1 if seen.dcs and seen.dcs.fenced.get(machine or "") else OFF_LOOKS
    if evidence.off < enough or seen.leader_answers is None:
        return KeepWatching(f"{machine}, the leader's machine, is off", closely=True)
    return None


def _wait_while_on(evidence: Evidence, seen: Seen) -> KeepWatching | None:
    """Why a leader whose machine is on is not fenced yet; None if it is proved to be silent."""
    machine = seen.leader_machine
    if not is_overdue(seen):
        return KeepWatching(f"{machine} leads")
    if seen.leader_answers is not False:
        doubt = "but it answers" if seen.leader_answers else "asking it"
        return KeepWatching(f"{machine} did not renew its lease, {doubt}", closely=True)
    alive = _sign_of_life(evidence, seen)
    if alive or not _is_silent(evidence, seen):
        return KeepWatching(
            f"{machine} is silent, {alive or 'and does not renew its lease'}", closely=True
        )
    return None


def _is_silent(evidence: Evidence, seen: Seen) -> bool:
    """Whether it has neither answered nor renewed its lease for long enough."""
    lasted = seen.at - evidence.silent_from
    return evidence.silent >= SILENT_LOOKS and lasted >= SILENT_SECONDS


def _sign_of_life(evidence: Evidence, seen: Seen) -> str:
    """Why a silent leader may be alive, or not the one that was seen to lead; empty if neither."""
    if not evidence.boot and not seen.leaders.host:
        return "but was not seen to lead since its start, so its lease has to expire"
    if streaming := ", ".join(member.name for member in seen.others if member.streams):
        return f"but still sends WAL to {streaming}"
    if any(member.failsafe for member in seen.others):
        return "but still leads in failsafe mode"
    if seen.dcs and seen.dcs.leader_busy:
        return "but its agent says that it is busy"
    return ""


def _fencing_obstacle(seen: Seen) -> str:
    """Any other reason not to fence; empty if there is none."""
    if seen.dcs and seen.dcs.resting:
        return "the last fencing was only a moment ago"
    if seen.dcs and seen.dcs.failover:
        return "a switchover or failover is requested"
    if seen.members is None:
        return "asking the other members"
    if any(member.paused for member in seen.others):
        return "Patroni is paused"
    return obstacle(seen) or _reason_to_spare_host(seen)


def _reason_to_spare_host(seen: Seen) -> str:
    """Why the leader's silent host must stay on; empty if it may be switched off, or is off."""
    host = seen.leaders.host
    if host is None or not seen.leaders.on:
        return ""
    if host.spared:
        return f"host {host.name} does not answer, and stays on: {host.spared}"
    if not seen.quorum_without:
        return f"etcd would have no quorum without host {host.name}"
    return ""


def _is_noted(seen: Seen, machine: str) -> bool:
    fenced = seen.dcs.fenced if seen.dcs else {}
    return machine in fenced and seen.leaders.boot in ("", fenced[machine])


def _restart_if_nobody_leads(evidence: Evidence, seen: Seen) -> Step | None:
    """Start a fenced machine again if Patroni had time to elect a leader and nobody took over.

    The former leader has all confirmed data, and can lead again if nobody else can.
    """
    since = evidence.leaderless
    if seen.dcs is None or since is None:
        return None
    if seen.at - since < seen.dcs.loop_wait + ELECTION_SECONDS:
        return None
    starts = (_start(seen, name) for name in sorted(seen.dcs.fenced))
    return next((start for start in starts if start is not None), None)


def _nominate_if_nobody_leads(evidence: Evidence, seen: Seen) -> Step | None:
    """Nominate the standby with most WAL if all members but one run, and Patroni elects none.

    That happens when the last leader had removed its standbys from Patroni's key `sync`.
    """
    dcs, since = seen.dcs, evidence.keyless
    if dcs is None or since is None or not dcs.is_strict:
        return None
    if seen.at - since < dcs.loop_wait + ELECTION_SECONDS:
        return None
    if seen.members is None:
        return KeepWatching(NO_LEADER, closely=True)
    candidates = [member for member in all_standbys(seen) if member.eligible]
    if not candidates:
        return None
    best = max(candidates, key=lambda member: (member.timeline, member.position, member.priority))
    return Nominate(best.name)


def _start(seen: Seen, name: str) -> Start | SwitchHostOn | None:
    """How to start a machine again; None if it is on, or cannot be started now."""
    machine = seen.machines.get(name)
    is_held = seen.dcs is not None and name in seen.dcs.held_machines
    if machine is None or machine.on is not False or name in seen.later or is_held:
        return None
    if machine.host is None:
        return Start(name)
    return SwitchHostOn(name, machine.host.name) if machine.host.can_start else None


def _restart_fenced(seen: Seen) -> Step | None:
    """Start a fenced machine once there is another leader; forget it when it is running."""
    if seen.dcs is None or seen.key is None:
        return None
    for name in sorted(seen.dcs.fenced):
        machine = seen.machines.get(name)
        if name not in seen.machine_of.values() or (machine and machine.on):
            return Forget(name)
        if name == seen.leader_machine:
            continue
        if start := _start(seen, name):
            return start
        if machine and machine.on is False and machine.host and not machine.host.can_start:
            return Forget(name, machine.host.name)
    return None
