"""The results of operations: frozen data, ready to be printed."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from pgstead.clusters.condition import Condition
from pgstead.sentinel.events import Event


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One machine as `status` shows it.

    `role` is one of leader, sync standby, quorum standby, replica, etcd leader, etcd follower,
    learner, load balancer, standalone. `lag` is in bytes. `reason` explains the state, if there is
    more to say. `condition` is None if the machine holds no data, or did not answer in time.
    `primaries` is the number of servers to which a load balancer sends writes, if it tells.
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


@dataclass(frozen=True, slots=True)
class Status:
    """A stack at one moment; `whole` means that nothing is wrong.

    `events` are the last of its sentinels', the oldest first. `backups` is a sentence for each
    cluster and server that has some. `alerts` says when somebody was last told of a problem; it is
    empty for a stack without alerts. `versions` is a sentence for each older version that runs.
    `lasting` are those of the problems that do not come and go with the members' health: settings,
    overdue backups, alerts that cannot be sent. `writes_wait` tells that the leader confirms no
    write, since no standby could have it too. `upgrade` are sentences about a major upgrade that
    is at work, or has left a way back. `postgresql` are the versions that its servers say they run.
    """

    name: str
    platform: str
    members: tuple[MemberStatus, ...]
    problems: tuple[str, ...] = ()
    events: tuple[Event, ...] = ()
    backups: tuple[str, ...] = ()
    alerts: str = ""
    versions: tuple[str, ...] = ()
    lasting: tuple[str, ...] = ()
    writes_wait: bool = False
    upgrade: tuple[str, ...] = ()
    postgresql: tuple[str, ...] = ()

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
class Up:
    """What an `up` did. Seconds count from its start; None if there was nothing to wait for.

    `put_aside` are folders with the old data of removed members. `left_out` are postponed changes,
    by address, and why. `left_to_do` are sentences: what the user has to do next.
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


@dataclass(frozen=True, slots=True)
class Destroyed:
    """What a `destroy` removed, and the folders with data that was kept."""

    removed: tuple[str, ...]
    kept: tuple[Path, ...]


@dataclass(frozen=True, slots=True)
class Checked:
    """What `validate` found."""

    machines: tuple[str, ...]
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SwitchedOver:
    """The old and the new leader, and how many seconds it took."""

    before: str
    after: str
    seconds: float
