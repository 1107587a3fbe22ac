"""The results of operations: frozen data, ready to be printed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from pgstead.agent.health.facts import MachineFacts
from pgstead.agent.health.finding import LEADERLESS, NOTICE, Finding, as_finding
from pgstead.agent.services.states import ServiceState
from pgstead.clients.pgbouncer import Pools
from pgstead.clusters.agents import AgentEvent, AgentStatus
from pgstead.clusters.condition import Condition
from pgstead.clusters.postgres.site_links import SiteLink
from pgstead.clusters.virtual_ip import VirtualIp
from pgstead.sentinel.events import Event

STANDBY_LEADER = "standby leader"


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One machine as `status` shows it.

    `role` is one of leader, standby leader, sync standby, quorum standby, replica, etcd leader,
    etcd follower, learner, load balancer, standalone. `lag` is in bytes: behind the leader, and for
    a standby leader behind the site that it follows. `reason` explains the state, if there is
    more to say. `condition` is None if the machine holds no data, or did not answer in time.
    `primaries` is the number of servers to which a load balancer sends writes, if it tells.
    `agent` is None for a machine without one, and `pools` for one without a pooler that answers.
    `host` is empty where machines have none. `services_down` explain a member that is not healthy.
    `is_silent` tells that its server or its pooler did not answer. `facts` are its answers.
    """

    machine: str
    role: str
    state: str
    address: str
    lag: int | None = None
    timeline: int | None = None
    pending_restart: bool = False
    certificate_expires: datetime | None = None
    healthy: bool = True
    reason: str = ""
    condition: Condition | None = None
    primaries: int = 0
    agent: AgentStatus | None = None
    never_leads: bool = False
    pools: Pools | None = None
    host: str = ""
    services_down: tuple[ServiceState, ...] = ()
    is_silent: bool = False
    facts: MachineFacts | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Status:
    """A stack at one moment; `whole` means that nothing is wrong.

    `events` are the last of its sentinels', the oldest first. `backups` is a sentence for each
    cluster and server that has some. `alerts` says when the last alert was sent; it is
    empty for a stack without alerts. `versions` is a sentence for each older version that runs.
    `lasting` are those of the problems that do not come and go with the members' health: settings,
    overdue backups, alerts that cannot be sent. `writes_wait` tells that the leader confirms no
    write, since no standby could have it too. `upgrade` are sentences about a major upgrade that
    is at work, or can be rolled back. `postgresql` are the versions that its servers say they run.
    `agent_events` are the last of its agents', the oldest first. `fast_failover` is a sentence for
    each cluster whose agents have that task. `notices` are the findings that are no problems.
    `sites` are the one that it follows, or those that follow it. `imports` are sentences about
    an import that goes well. `awaited` are the members without which no standby is promoted.
    `virtual_ips` are the addresses that load balancers share. `facts` are what was judged, as JSON
    for a bug report; their form may change. `patches` are the newer versions in `versions`; unless
    `patches_checked`, a machine has not told its versions, and there may be more.
    """

    name: str
    platform: str
    members: tuple[MemberStatus, ...]
    problems: tuple[Finding, ...] = ()
    events: tuple[Event, ...] = ()
    backups: tuple[str, ...] = ()
    alerts: str = ""
    versions: tuple[str, ...] = ()
    lasting: tuple[Finding, ...] = ()
    writes_wait: bool = False
    upgrade: tuple[str, ...] = ()
    postgresql: tuple[str, ...] = ()
    agent_events: tuple[AgentEvent, ...] = ()
    fast_failover: tuple[str, ...] = ()
    notices: tuple[Finding, ...] = ()
    sites: tuple[SiteLink, ...] = ()
    imports: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    virtual_ips: tuple[VirtualIp, ...] = ()
    facts: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    patches: tuple[str, ...] = ()
    patches_checked: bool = False

    def __post_init__(self) -> None:
        notices = tuple(as_finding(notice, NOTICE) for notice in self.notices)
        object.__setattr__(self, "problems", tuple(map(as_finding, self.problems)))
        object.__setattr__(self, "notices", notices)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """Its problems, and then its notices."""
        return (*self.problems, *self.notices)

    @property
    def follows(self) -> bool:
        """Whether its leader is a standby of another site."""
        return any(one.role == STANDBY_LEADER for one in self.members)

    @property
    def leaderless(self) -> bool:
        """Whether its cluster has no leader, or only a member that waits for its promotion."""
        return any(problem.check == LEADERLESS for problem in self.problems)

    @property
    def title(self) -> str:
        """Its name, where it is, and what it runs."""
        runs = f", PostgreSQL {' and '.join(self.postgresql)}" if self.postgresql else ""
        return f"{self.name} on {self.platform}{runs}"

    @property
    def whole(self) -> bool:
        """Whether every member is healthy and there are no problems."""
        return not self.problems and all(member.healthy for member in self.members)


@dataclass(frozen=True, slots=True)
class Folder:
    """A folder that a stack will use: what it `holds`, and `where` it is, in words."""

    path: str
    holds: str
    where: str


@dataclass(frozen=True, slots=True)
class Footprint:
    """What a stack that is not up yet will use.

    `postgresql` are the major versions; None stands for one that only the machines' image or
    packages decide. `ports` are TCP ports by role: postgres, etcd, load-balancer. `sized_to`
    says in words what PostgreSQL's settings are sized to.
    """

    postgresql: tuple[str | None, ...]
    ports: dict[str, tuple[int, ...]]
    folders: tuple[Folder, ...]
    sized_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Up:
    """What an `up` did. Seconds count from its start; None if there was nothing to wait for.

    `put_aside` are folders with the old data of removed members. `left_out` are postponed changes,
    by address, and why. `left_to_do` are sentences: what the user has to do next. `uses` is
    None unless this was the stack's first `up`. `connections` are plain URIs by endpoint, and
    `connections_with_timeouts` those for libpq.
    """

    name: str
    file: Path
    changed: tuple[str, ...]
    summary: str
    accepted: bool = True
    first_write_seconds: float | None = None
    ready_seconds: float | None = None
    connections: dict[str, str] = field(default_factory=dict)
    put_aside: tuple[Path, ...] = ()
    left_out: dict[str, str] = field(default_factory=dict)
    left_to_do: tuple[str, ...] = ()
    uses: Footprint | None = None
    connections_with_timeouts: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Deletion:
    """Data that `destroy` deletes for good.

    `machines` are the names of those whose data goes with them. `old_data` are the places of data
    that was kept earlier, and `backups` is the folder of the backups.
    """

    machines: tuple[str, ...] = ()
    old_data: tuple[Path, ...] = ()
    backups: Path | None = None

    def __bool__(self) -> bool:
        """Whether there is anything to delete."""
        return bool(self.machines or self.old_data or self.backups)


@dataclass(frozen=True, slots=True)
class Destroyed:
    """What a `destroy` removed, the places of data that was kept, and what it deleted.

    `backups` is the one of the `kept` places that holds backups. `repositories` are the stack's
    folders in repositories that the stack file names, or once named.
    """

    removed: tuple[str, ...]
    kept: tuple[Path, ...]
    deleted: Deletion = field(default_factory=Deletion)
    accepted: bool = True
    backups: Path | None = None
    repositories: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Checked:
    """What `validate` found."""

    machines: tuple[str, ...]
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SwitchedOver:
    """The old and the new leader, and for how many seconds clients could not write.

    The new leader `needs_reindex` if it sorts text differently from the indexes. `ended` are the
    long transactions that did not end in time, and `slower_since` why it did not go the quick way.
    """

    before: str
    after: str
    seconds: float
    needs_reindex: bool = False
    ended: tuple[str, ...] = ()
    slower_since: str = ""
