"""Whether a standby provably has every acknowledged commit. Pure: no I/O, no clock.

With strict synchronous replication, an acknowledged commit is on the leader's disk and on at least
one standby's. The proof takes a group of members that has `copies` of every such commit, and looks
for *witnesses* in it. A member is a witness for a candidate when all of this holds:

- It has replayed its own WAL, so it knows where that really ends. After a restart, PostgreSQL
  reports an earlier position until then.
- Its WAL does not reach further than the candidate's.
- It is told to stream from the candidate, so it acknowledges nothing more to a former leader.
- It is not a new copy that still lacks WAL which its former disk may have had.

If fewer than `copies` members of the group are no witnesses, then each commit is on a witness, and
so on the candidate. The other members are also too few to acknowledge another commit.

WAL is compared by timeline first. That is sound because each promotion needs this proof, and takes
a timeline that no earlier one has taken: a timeline holds all that was acknowledged before it.
That is not true of a *stray* timeline, which no promotion has recorded. A Patroni begins one if it
was frozen after its proof, and promotes too late. Only members on that timeline witness for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import RECOVERY
from pgstead.agent.failover.cluster import Mode, Sync
from pgstead.agent.failover.observation import EtcdView


@dataclass(frozen=True)
class Roster:
    """The members in the stack file, with their addresses. Some may be set to never lead."""

    addresses: Mapping[str, str]
    never_lead: frozenset[str] = frozenset()

    @property
    def candidates(self) -> frozenset[str]:
        return frozenset(self.addresses) - self.never_lead


def roster_from(settings: Mapping[str, Any]) -> Roster:
    return Roster(settings["addresses"], frozenset(settings["never_lead"]))


@dataclass(frozen=True)
class WalReport:
    """What a member's PostgreSQL says of its WAL.

    `end` is a lower bound, and exact once the server has `replayed` its own WAL. A server that was
    copied from a backup is `catching_up` until it has what the leader had when the copy began.
    `source` is the address that it is told to stream from; it is empty while the server still
    streams from another. `backlog` is how many bytes it has received but not replayed. `slots`
    is the number of subscribers' slots that would work if it were promoted.
    """

    end: WalEnd
    primary: bool = False
    replayed: bool = True
    catching_up: bool = False
    source: str = ""
    backlog: int = 0
    slots: int = 0


class Group(NamedTuple):
    """Each commit that was acknowledged after the position `since` is on `copies` of `members`."""

    members: frozenset[str]
    copies: int
    since: WalEnd = WalEnd(0, 0)


@dataclass(frozen=True)
class Proof:
    """Whether the candidate has every acknowledged commit, and what is missing if not.

    `ahead` are the standbys that have more WAL than the candidate, the furthest first. `awaited`
    are the other members whose report could complete the proof.
    """

    holds: bool
    ahead: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()


def prove(
    candidate: str,
    view: EtcdView,
    roster: Roster,
    reports: Mapping[str, WalReport],
    *,
    fenced: bool = True,
) -> Proof:
    """The proof for a candidate, whose own report must be among the `reports`.

    Without `fenced`, it does not matter whom the others follow. That predicts the result, since
    they follow the candidate once it has the leader key.
    """
    own, address = reports[candidate], addresses_of(view, roster).get(candidate)
    standbys = {name: report for name, report in reports.items() if not report.primary}
    earliest = WalEnd(own.end.timeline if is_stray(candidate, own, view) else 0, 0)
    witnesses = {
        name
        for name, report in standbys.items()
        if report.replayed and earliest <= report.end <= own.end
        if not fenced or report.source == address
    }
    # The candidate replays all of its WAL, and stops streaming, before it is promoted.
    witnesses = {name for name in (*witnesses, candidate) if not reports[name].catching_up}
    groups = list(commit_groups(view, roster))
    holds = any(
        own.end >= group.since and len(group.members - witnesses) < group.copies for group in groups
    )
    further = (name for name, report in standbys.items() if report.end > own.end)
    ahead = tuple(sorted(further, key=lambda name: (reports[name].end, name), reverse=True))
    needed = {name for group in groups for name in group.members}
    return Proof(holds, ahead, tuple(sorted(needed - witnesses - {*ahead})))


def needs_leader(view: EtcdView, roster: Roster, catching_up: Sequence[str] = ()) -> bool:
    """Whether the standbys that run are too few for a proof, whatever WAL they have."""
    running = {member.name for member in view.standbys} - {*catching_up}
    return all(
        len(group.members - running) >= group.copies for group in commit_groups(view, roster)
    )


def is_stray(name: str, report: WalReport, view: EtcdView) -> bool:
    """Whether a member is on a timeline that no promotion has recorded, and did not lead last."""
    has_led = view.last_leader is not None and view.last_leader.member == name
    return report.end.timeline > view.last_timeline and not has_led


def without_lone_stray(
    view: EtcdView, roster: Roster, reports: Mapping[str, WalReport]
) -> Mapping[str, WalReport]:
    """Leave out a standby that is alone on a stray timeline: no commit was acknowledged there."""
    strays = [name for name, report in reports.items() if is_stray(name, report, view)]
    others = {name: report for name, report in reports.items() if name not in strays}
    have_replayed = {name for name, report in others.items() if report.replayed}
    is_lone = len(strays) == 1 and addresses_of(view, roster).keys() - have_replayed == {*strays}
    return others if is_lone and len(others) > 1 and not reports[strays[0]].primary else reports


def commit_groups(view: EtcdView, roster: Roster) -> Iterator[Group]:
    """The groups of members that are known to hold every acknowledged commit. One is enough."""
    cluster, last = view.cluster, view.last_leader
    sync = cluster.sync or Sync("")
    members, noted = frozenset(addresses_of(view, roster)), frozenset(last.standbys if last else ())

    # Two members have each commit, whatever the key `sync` says. While that names no standby,
    # any member acknowledges, also one that never leads (patroni/standby_names.py).
    if sync.standbys:
        yield Group((members - roster.never_lead) | sync.members | noted, 2)
    else:
        yield Group(members | noted, 2)

    # Patroni's own rule. In quorum mode it drops a lost standby from `sync` before the others have
    # caught up. So there the rule covers only the commits after a position that the leader noted.
    copies = len(sync.standbys) - sync.quorum + 1
    if sync.standbys and cluster.mode is Mode.SYNCHRONOUS:
        yield Group(sync.members, copies)
    elif sync.standbys and last and last.since:
        yield Group(sync.members, copies, last.since)

    # A promotion without strict replication leaves no note, and makes an earlier one obsolete.
    last = last if last and last.timeline >= cluster.timeline else None

    # The last leader has everything. In the mode "on", a candidate writes its name into `sync`
    # before it is checked, so that name alone does not tell who has led.
    has_led = last.member == sync.leader if last else cluster.mode is Mode.QUORUM
    if sync.leader and has_led:
        yield Group(frozenset((sync.leader,)), 1)

    # A restore or an upgrade deletes `sync`, and notes the member whose data counts from then on.
    if last and not sync.leader:
        yield Group(frozenset((last.member,)), 1)


def addresses_of(view: EtcdView, roster: Roster) -> dict[str, str]:
    """All members: those in the stack file, and those that join or leave while it changes."""
    return {**roster.addresses, **{name: at for name, at in view.addresses.items() if at}}


def awaited_words(members: Sequence[str]) -> str:
    """Why the cluster has no leader, for `status`, events and alerts."""
    if RECOVERY in members:
        return "a recovery has yet to compare the members"
    return f"{' or '.join(members)} may have acknowledged commits that the other members lack"
