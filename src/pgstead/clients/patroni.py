"""Patroni's REST API, with a client certificate."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from pgstead.agent.postgres.standby_settings import ALIAS
from pgstead.clients.http import TIMEOUT, Answer, Https, Unreachable
from pgstead.errors import ClientError
from pgstead.membership import TlsClient

STANDBY_LEADER = "standby_leader"
LEADER = ("leader", STANDBY_LEADER)
SYNCHRONOUS = ("sync_standby", "quorum_standby")
FAILED = ("start failed", "restart failed")
"""States of a member whose PostgreSQL started and ended; Patroni tries again each round."""

STARTING = ("stopping", "stopped", "crashed", "restarting", "starting")
"""States of a member whose PostgreSQL does not run yet, but may in a moment."""

GOES_ON = "status unknown"
"""In Patroni's answer to a switchover that it has stopped waiting for, as after a slow shutdown."""

HANDING_OVER = 90.0
"""Seconds for a switchover: Patroni answers at its end."""


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """A member as the cluster sees it.

    `role` is leader, standby_leader, sync_standby, quorum_standby or replica; `state` is
    running, streaming, starting, stopped, ...; `lag` is bytes, None where unknown or for
    the leader. `pending` tells the settings that wait for a restart: name -> (old, new).
    """

    name: str
    role: str
    state: str
    host: str = ""
    port: int = 0
    timeline: int | None = None
    lag: int | None = None
    tags: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))
    pending_restart: bool = False
    pending: Mapping[str, tuple[str, str]] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def is_leader(self) -> bool:
        """Whether it holds the leader lock."""
        return self.role in LEADER

    @property
    def is_synchronous(self) -> bool:
        """Whether commits may wait for it."""
        return self.role in SYNCHRONOUS

    @property
    def serves(self) -> bool:
        """Whether it runs: a leader, or a standby that streams.

        A standby leader serves also while the site that it follows is gone.
        """
        if self.role == STANDBY_LEADER:
            return self.state in ("running", "streaming", "in archive recovery")
        return self.state == "running" if self.is_leader else self.state == "streaming"

    @property
    def failed(self) -> bool:
        """Whether PostgreSQL did not start, as of the member's last round."""
        return self.state in FAILED

    @classmethod
    def parse(cls, said: Mapping[str, Any]) -> ClusterMember:
        """From an element of `members` in `/cluster`."""
        lag = said.get("lag")
        return cls(
            str(said["name"]),
            str(said.get("role", "")),
            str(said.get("state", "")),
            str(said.get("host", "")),
            int(said.get("port", 0)),
            said.get("timeline"),
            lag if isinstance(lag, int) else None,
            dict(said.get("tags") or {}),
            bool(said.get("pending_restart", False)),
            _pending(said.get("pending_restart_reason") or {}),
        )


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The cluster as one member reports it."""

    scope: str
    members: tuple[ClusterMember, ...]
    paused: bool = False

    @property
    def leader(self) -> ClusterMember | None:
        """The member that holds the leader's lock."""
        return next((member for member in self.members if member.is_leader), None)

    @property
    def follows(self) -> bool:
        """Whether its leader is a standby of another site; false while it has no leader."""
        return any(member.role == STANDBY_LEADER for member in self.members)

    def member(self, name: str) -> ClusterMember | None:
        return next((member for member in self.members if member.name == name), None)

    @classmethod
    def parse(cls, said: Mapping[str, Any]) -> ClusterView:
        """From `/cluster`."""
        members = tuple(ClusterMember.parse(member) for member in said.get("members", ()))
        return cls(str(said.get("scope", "")), members, bool(said.get("pause", False)))


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """What a member says of itself. `dcs_last_seen` is its own clock's seconds.

    A standby `streams` while it receives WAL, and `position` is how much it has, in bytes.
    `failsafe` is whether failsafe mode is active; `eligible` whether it may ever lead, and
    `priority` its `failover_priority`. A leader's commits are `confirmed_by` these clients, and it
    sends WAL to its `standbys`.
    """

    state: str
    role: str
    version: str
    timeline: int | None = None
    server_version: int | None = None
    pending_restart: bool = False
    pending: Mapping[str, tuple[str, str]] = field(default_factory=lambda: MappingProxyType({}))
    paused: bool = False
    dcs_last_seen: int = 0
    streams: bool = False
    position: int = 0
    failsafe: bool = False
    eligible: bool = True
    priority: int = 1
    confirmed_by: tuple[str, ...] = ()
    watchdog_failed: bool = False
    standbys: tuple[str, ...] = ()

    @property
    def failed(self) -> bool:
        """Whether PostgreSQL did not start."""
        return self.state in FAILED

    @classmethod
    def parse(cls, said: Mapping[str, Any]) -> NodeStatus:
        """From `/patroni`."""
        may_lead, priority = _preference(said.get("tags") or {})
        return cls(
            str(said.get("state", "")),
            str(said.get("role", "")),
            str(said.get("patroni", {}).get("version", "")),
            said.get("timeline"),
            said.get("server_version"),
            bool(said.get("pending_restart", False)),
            _pending(said.get("pending_restart_reason") or {}),
            bool(said.get("pause", False)),
            int(said.get("dcs_last_seen", 0)),
            said.get("replication_state") == "streaming",
            _position(said.get("xlog") or {}),
            bool(said.get("failsafe_mode_is_active", False)),
            may_lead and not said.get("watchdog_failed"),
            priority,
            tuple(
                str(one.get("application_name")).removesuffix(ALIAS)
                for one in said.get("replication") or ()
                if one.get("sync_state") in ("sync", "quorum") and one.get("state") == "streaming"
            ),
            bool(said.get("watchdog_failed")),
            tuple(str(stream.get("application_name")) for stream in said.get("replication") or ()),
        )


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """The start of a timeline; `leader` is empty where an older Patroni wrote it."""

    timeline: int
    lsn: int
    reason: str
    at: str = ""
    leader: str = ""

    @classmethod
    def parse(cls, said: list[Any]) -> HistoryEntry:
        """From a line of `/history`."""
        at, leader = [*said[3:5], "", ""][:2]
        return cls(int(said[0]), int(said[1]), str(said[2]), str(at), str(leader))


@dataclass(frozen=True, slots=True)
class PatroniClient:
    """The API of one member."""

    host: str
    port: int
    tls: TlsClient
    timeout: float = TIMEOUT

    def cluster(self) -> ClusterView:
        """All members with role, state and lag, read from etcd now."""
        return ClusterView.parse(self._json("GET", "/cluster"))

    def status(self) -> NodeStatus:
        """The member's own status."""
        return NodeStatus.parse(self._json("GET", "/patroni"))

    def ready(self) -> bool:
        """Whether it leads, or streams without undue lag."""
        answer = self._probe("/readiness")
        return answer is not None and answer.ok

    def answers(self) -> bool:
        """Whether it answers at all, whatever it says."""
        return self._probe("/liveness") is not None

    def leads(self) -> bool:
        """Whether it is the primary and holds the leader lock."""
        return self._role_with_lock() == "primary"

    def has_taken_over(self) -> bool:
        """Whether it holds the leader lock, as the primary or as a standby leader."""
        return self._role_with_lock() in ("primary", STANDBY_LEADER)

    def config(self) -> dict[str, Any]:
        """The dynamic configuration."""
        return dict(self._json("GET", "/config"))

    def patch_config(self, patch: Mapping[str, Any]) -> dict[str, Any]:
        """Merge `patch` into the dynamic configuration (None removes a key); gives all of it.

        Every member applies it in its next round; the member that is asked does so at once.
        """
        return dict(self._json("PATCH", "/config", dict(patch)))

    def history(self) -> tuple[HistoryEntry, ...]:
        """The timelines' beginnings."""
        return tuple(HistoryEntry.parse(line) for line in self._json("GET", "/history"))

    def reload(self) -> None:
        """Have it read its configuration file and certificates again."""
        self._done("POST", "/reload", {})

    def restart(self, *, timeout: int = 60, only_pending: bool = False) -> None:
        """Restart this member's PostgreSQL; with only_pending, only if a setting waits for it.

        Returns when it accepts connections. Patroni gives up after `timeout` seconds; it is
        always sent, since a `primary_start_timeout` of 0 would apply otherwise.
        """
        filters = {"restart_pending": True} if only_pending else {}
        self._done("POST", "/restart", {"timeout": timeout, **filters}, timeout=timeout + 30.0)

    def switchover(self, leader: str, candidate: str | None = None) -> str:
        """Switch over from `leader` to `candidate`; gives Patroni's words.

        Raises `ClientError` if that is not possible, or did not happen. Patroni itself waits
        for the new leader for twice `loop_wait`, at least 20 s.
        """
        body = {"leader": leader, **({"candidate": candidate} if candidate else {})}
        return self._done("POST", "/switchover", body, timeout=HANDING_OVER)

    def reinitialize(self) -> None:
        """Have a standby delete its data and copy the leader's."""
        self._done("POST", "/reinitialize", {"force": True})

    def _https(self) -> Https:
        return Https(self.host, self.port, self.tls, self.timeout)

    def _json(self, method: str, path: str, body: object = None) -> Any:
        answer = self._https().ask(method, path, body)
        if not answer.ok:
            raise answer.error()
        return answer.json()

    def _done(self, method: str, path: str, body: object, *, timeout: float | None = None) -> str:
        answer = self._https().ask(method, path, body, timeout=timeout)
        if not answer.ok:
            raise answer.error("refused with status")
        return answer.text.strip()

    def _role_with_lock(self) -> str:
        """Empty without the leader lock.

        `/primary` and `/leader` say 200 from the moment of the lock, while PostgreSQL is still a
        standby. Only the role in their answer is the server's own.
        """
        answer = self._probe("/leader")
        return str(answer.json().get("role", "")) if answer and answer.ok else ""

    def _probe(self, path: str) -> Answer | None:
        with suppress(Unreachable):
            return self._https().ask("GET", path)
        return None


def _position(said: Mapping[str, Any]) -> int:
    """How far a standby is, as Patroni compares it in an election."""
    return max(int(said.get(key) or 0) for key in ("received_location", "replayed_location"))


def _preference(tags: Mapping[str, Any]) -> tuple[bool, int]:
    """Whether a member may lead, and its priority (patroni.tags): `nofailover` wins if given."""
    try:
        priority = int(tags.get("failover_priority", 1))
    except TypeError, ValueError:
        priority = 1
    barred = tags.get("nofailover")
    return (priority > 0 if barred is None else not barred), priority


def _pending(said: Mapping[str, Any]) -> dict[str, tuple[str, str]]:
    try:
        return {
            name: (str(change.get("old_value")), str(change.get("new_value")))
            for name, change in said.items()
        }
    except AttributeError:
        raise ClientError(
            f"Patroni's pending_restart_reason has an unknown shape: {said}"
        ) from None
