"""What was seen of a stack. `rules.findings` judges it, whoever has collected it.

Each fact is a value, or `Unknown` with the reason. A server whose answer is unknown is not healthy,
unless it was `NOT_ASKED`: a collector leaves that where it cannot or need not look.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar, Union

from pgstead.agent.daemon.keys import LEADING_ROLES
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import ANY_FILE, Disk, Memory

T = TypeVar("T")


@dataclass(frozen=True)
class Unknown:
    because: str


Fact = Union[T, Unknown]

NOT_ASKED, NO_ANSWER = Unknown("not asked"), Unknown("no answer")

PATRONI, ETCD, BALANCER, STANDALONE = "patroni", "etcd", "balancer", "standalone"
"""The kinds of machines. Others, such as a sentinel, only run or do not."""


def has_failed(fact: object) -> bool:
    """Whether it was asked for, and is unknown."""
    return isinstance(fact, Unknown) and fact != NOT_ASKED


@dataclass(frozen=True)
class PatroniAnswer:
    """What a member says of itself. While PostgreSQL does not run, `role` is only remembered.

    It has last `seen_etcd` by its own clock. It sends WAL to the `standbys`, which have the `name`
    that Patroni gives them.
    """

    state: str
    role: str = ""
    streams: bool = False
    watchdog_failed: bool = False
    seen_etcd: int = 0
    name: str = ""
    standbys: tuple[str, ...] = ()

    @property
    def leads(self) -> bool:
        return self.state == "running" and self.role in LEADING_ROLES


def patroni_answer(page: Mapping[str, Any]) -> PatroniAnswer:
    """From `/patroni`."""
    return PatroniAnswer(
        page.get("state", "unknown"),
        page.get("role", ""),
        page.get("replication_state") == "streaming",
        bool(page.get("watchdog_failed")),
        page.get("dcs_last_seen", 0),
        page.get("patroni", {}).get("name", ""),
        tuple(stream["application_name"] for stream in page.get("replication", ())),
    )


@dataclass(frozen=True)
class Listing:
    """A member as etcd lists it, which may be a round of Patroni old.

    The holder of the leader key `awaits_promotion` before it has ended, and after it stepped down.
    """

    state: str
    serves: bool
    awaits_promotion: bool = False


@dataclass(frozen=True)
class EtcdAnswer:
    healthy: bool
    reason: str = ""
    no_space: bool = False


def etcd_answer(page: Mapping[str, Any]) -> EtcdAnswer:
    """From `/health`."""
    reason = page.get("reason") or ""
    return EtcdAnswer(page.get("health") == "true", reason, "NOSPACE" in reason)


@dataclass(frozen=True)
class BalancerAnswer:
    """`primaries` is the number of servers to which it sends writes."""

    primaries: Fact[int] = NOT_ASKED


def servers_in_use(statistics: Iterable[Mapping[str, str]], proxy: str) -> list[str]:
    """The servers to which that proxy sends clients, by the rows of HAProxy's statistics."""
    return [
        row["svname"]
        for row in statistics
        if row["pxname"] == proxy and row["svname"] not in ("FRONTEND", "BACKEND")
        if row["status"].startswith("UP") and row.get("weight") != "0"
    ]


@dataclass(frozen=True)
class Running:
    """The answer of a server that has no more to say."""


@dataclass(frozen=True)
class Cause:
    """What a machine's host knows of why it does not serve.

    A `state` replaces the one that follows from the server's answer. It `is_down` even if its
    server answers, as a load balancer is without keepalived. Machines whose `reason` `is_shared`,
    such as a missing disk, have one finding.
    """

    state: str = ""
    reason: str = ""
    hint: str = ""
    is_down: bool = False
    is_shared: bool = False


@dataclass(frozen=True)
class PoolerQueues:
    """The rows of SHOW POOLS, the most clients, and the longest wait in `former` processes."""

    pools: tuple[Mapping[str, str], ...]
    most: int
    former: float = 0


@dataclass(frozen=True)
class AgentReport:
    """`errors` are those of its tasks that keep failing. `cause` is why it does not run.

    `takeover_problems` would keep its member from becoming the leader. `unready` is why it cannot
    take part in a fast failover, although the cluster's settings allow one.
    """

    runs: bool = True
    errors: Mapping[str, str] = field(default_factory=dict)
    takeover_problems: tuple[str, ...] = ()
    unready: str = ""
    cause: Cause | None = None


@dataclass(frozen=True)
class MachineFacts:
    """One machine, and the `cluster` of Patroni or etcd to which it belongs.

    It `is_reached` if its host gave any sign of life, even a refusal. One that `rests` is in
    maintenance. `full_in` are the seconds until a disk is full, by its mount point, for those that
    fill fast. `inside` is from `queries.ServerReader`. `space` is etcd's size and quota. `logged`
    are problems in PostgreSQL's log.
    """

    name: str
    kind: str = ""
    answer: Fact[PatroniAnswer | EtcdAnswer | BalancerAnswer | Running] = NOT_ASKED
    cluster: str = ""
    host: str = ""
    is_reached: bool = True
    rests: bool = False
    listing: Fact[Listing] = NOT_ASKED
    pooler: Fact[Running | PoolerQueues] = NOT_ASKED
    cause: Cause | None = None
    disks: Fact[tuple[Disk, ...]] = NOT_ASKED
    memory: Fact[Memory] = NOT_ASKED
    full_in: Mapping[str, float] = field(default_factory=dict)
    inside: Fact[Mapping[str, Any]] = NOT_ASKED
    space: Fact[tuple[float, float]] = NOT_ASKED
    agent: Fact[AgentReport] = NOT_ASKED
    logged: tuple[Finding, ...] = ()

    @property
    def patroni(self) -> PatroniAnswer:
        """Its answer; an empty one if it is no member, or has given none."""
        return self.answer if isinstance(self.answer, PatroniAnswer) else PatroniAnswer("")

    @property
    def answers(self) -> bool:
        return not isinstance(self.answer, Unknown)


@dataclass(frozen=True)
class ClusterFacts:
    """A Patroni cluster. It `has_leader` if etcd names one; if unknown, its members' word counts.

    In `synchronous` mode, it `has_standby` that confirms commits. It `follows` another site, and
    `receives_wal` from there. No member is promoted without the `awaited` ones. `lost_slots` has
    the reason for each slot's name, and `uncopied_slots` are on no standby.
    """

    name: str
    has_leader: Fact[bool] = NOT_ASKED
    paused: bool = False
    synchronous: bool = False
    strict: bool = False
    has_standby: Fact[bool] = NOT_ASKED
    follows: bool = False
    receives_wal: Fact[bool] = NOT_ASKED
    awaited: tuple[str, ...] = ()
    lost_slots: Mapping[str, str] = field(default_factory=dict)
    uncopied_slots: tuple[str, ...] = ()


@dataclass(frozen=True)
class EtcdFacts:
    """An etcd cluster. It `is_readable` if the collector has just read keys from it."""

    name: str = ""
    is_readable: Fact[bool] = NOT_ASKED


@dataclass(frozen=True)
class BackupFacts:
    """The backups of a cluster or server in one repository; `state` is from `backup_facts`.

    A machine may tell its `state` although there is an `error` of the repository.
    """

    target: str
    repository: str = ""
    state: Fact[Mapping[str, Any]] = NOT_ASKED
    error: str = ""
    follows: bool = False


@dataclass(frozen=True)
class Reported:
    """A finding of another collector, made so many seconds ago; the age is shown if it is known."""

    finding: Finding
    age: float | None = None


@dataclass(frozen=True)
class Facts:
    """All that one collector has seen `at` a moment. `file` is the stack file, for hints."""

    machines: tuple[MachineFacts, ...] = ()
    clusters: tuple[ClusterFacts, ...] = ()
    etcd: tuple[EtcdFacts, ...] = ()
    backups: tuple[BackupFacts, ...] = ()
    reported: tuple[Reported, ...] = ()
    file: str = ANY_FILE
    at: float = field(default_factory=time.time)
