"""Records a change of leader with its cause and its write outage.

Only the new leader's agent does so. So there is one record and one alert, whoever promoted it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pgstead.agent.common.wait import attempts
from pgstead.agent.daemon.etcd import Etcd, EtcdValue
from pgstead.agent.daemon.keys import HOLD_KEY, LEADING_ROLES, PRESENCE_KEYS, SHUTDOWN_KEYS
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.failover.cluster import cluster_state, stored_json
from pgstead.agent.timeline.entries import (
    BY_PATRONI,
    CRASHED,
    HOST_LOST,
    PLANNED,
    STALLED,
    UNKNOWN,
    command_at,
    leader_text,
)
from pgstead.agent.timeline.records import COMMAND, LEADER, SERVER, Places, Record, moment
from pgstead.agent.timeline.writes import CRASH, STANDBY_SECONDS, STOPPED, WRITABLE

Keys = Mapping[str, EtcdValue]

_RENEWAL_SECONDS = 8.0
"""An agent that runs renews its lease three times in this time."""

_RAN_SECONDS = 120.0
"""An agent's lease may end so long before that of its member's leader key."""

_RECENT_SECONDS = 15.0
"""A leader may fail so long before another member's agent last sees it in etcd as the leader."""

_COMMAND_SECONDS = 600.0
"""For so long a command without a recorded end counts as running, even without a hold."""


@dataclass(frozen=True)
class Sighting:
    """A member was seen to lead, with no switchover asked for.

    `request` is the revision of Patroni's key `failover`, which every switchover writes. `lease` is
    the last one of the leader's agent, seen at `lease_at`; 0 if it had none.
    """

    leader: str
    at: float
    request: int
    lease: int = 0
    lease_at: float = 0.0


@dataclass(frozen=True)
class Evidence:
    """What the new leader's agent knows of a change. `records` are the oldest first.

    `previous` is the record of the change before. `sighting` is the last one of that leader, if
    this agent has had one. That leader's agent `is_lost` if it ran then, and has been silent since.
    """

    previous: Record
    sighting: Sighting | None
    keys: Keys
    records: Sequence[Record]
    is_lost: bool = False

    @property
    def former(self) -> str:
        return str(self.previous.get("leader"))

    @property
    def led_at(self) -> float:
        """When the former leader was last known to lead."""
        if self.sighting:
            return self.sighting.at
        starts = (
            record
            for record in self.records
            if record.get("outcome") == WRITABLE and record["machine"] == self.previous["machine"]
        )
        return max(map(moment, (self.previous, *starts)))


def explained(evidence: Evidence, start: Record | None, now: float) -> dict[str, Any]:
    """The facts of a change. `start` is the record of the new leader's first writes, if seen."""
    began = moment(start) if start else now
    stop, suspicion = _failures(evidence)
    failed = [moment(stop)] if stop else []
    failed += [suspicion["since"]] if suspicion else []
    since = min(failed, default=None)
    is_measured = since is not None and since < began and start and start["outcome"] == WRITABLE
    commands = [record for record in evidence.records if record.get("topic") == COMMAND]
    chooser = _choosing_command(evidence, commands)
    command = chooser or command_at(began, commands)
    return {
        **_cause(evidence, stop, suspicion, is_chosen=bool(chooser)),
        "began": began,
        "since": since,
        "outage": round(began - since, 2) if since and is_measured else None,
        "former": evidence.former,
        "former_host": evidence.previous.get("host", ""),
        "command": command.get("command", ""),
        "by": command.get("by", ""),
    }


def _failures(evidence: Evidence) -> tuple[Record, Record]:
    """The former leader's own record of its stop, and the first of the agents that suspect it."""
    term = [record for record in evidence.records if record["at"] > moment(evidence.previous)]
    own = [
        record
        for record in term
        if record.get("topic") == SERVER and record["machine"] == evidence.previous["machine"]
    ]
    stop = own[-1] if own and own[-1].get("outcome") in (STOPPED, CRASH) else {}
    suspicions = [record for record in term if record.get("suspect") == evidence.former]
    recent = (each for each in suspicions if each["at"] > evidence.led_at - _RECENT_SECONDS)
    return stop, next(recent, {}) if evidence.sighting else {}


def _choosing_command(evidence: Evidence, commands: Sequence[Record]) -> Record:
    """One such as `failover` or `restore` that has run since the former leader was last seen."""
    for command in reversed(commands):
        if command.get("chooses_leader"):
            ended = command.get("ended") or command["at"] + _COMMAND_SECONDS
            still_runs = not command.get("ended") and HOLD_KEY in evidence.keys
            return command if still_runs or ended >= evidence.led_at else {}
    return {}


def _cause(
    evidence: Evidence, stop: Record, suspicion: Record, *, is_chosen: bool
) -> dict[str, Any]:
    deposed = any(
        record.get("deposed") == evidence.former and record["at"] > moment(evidence.previous)
        for record in evidence.records
    )
    sighting = evidence.sighting
    is_requested = sighting and _request(evidence.keys) != sighting.request
    shuts_down = stop.get("outcome") == STOPPED and SHUTDOWN_KEYS + evidence.former in evidence.keys
    if not deposed and (is_chosen or is_requested or shuts_down):
        detail = "since its host was shut down" if shuts_down else "by a request to Patroni"
        return {"cause": PLANNED, "detail": detail}
    if stop.get("outcome") == CRASH:
        return {"cause": CRASHED, "deposed": deposed}
    if evidence.is_lost and not stop:
        return {"cause": HOST_LOST, "deposed": deposed}
    if deposed:
        return {"cause": STALLED, "deposed": True, "detail": suspicion.get("text", "")}
    if stop:
        return {"cause": BY_PATRONI, "detail": f"PostgreSQL of {evidence.former} was stopped"}
    return {"cause": BY_PATRONI if sighting else UNKNOWN}


def _request(keys: Keys) -> int:
    return keys["failover"].revision if "failover" in keys else 0


def _agent_lease(keys: Keys, member: str) -> int:
    presence = keys.get(PRESENCE_KEYS + member)
    return presence.lease if presence else 0


def leader_in(keys: Keys) -> str:
    """The member in the leader key, once it is promoted."""
    holder = keys["leader"].value if "leader" in keys else ""
    member = stored_json(keys, f"members/{holder}")
    return holder if isinstance(member, dict) and member.get("role") in LEADING_ROLES else ""


class LeaderChanges:
    """One member's part. Its methods raise `OSError` if etcd does not answer."""

    def __init__(self, agent: Agent, etcd: Etcd, places: Places) -> None:
        self._agent = agent
        self._etcd = etcd
        self._places = places
        self._sightings: dict[str, Sighting] = {}
        self._leads_since = 0.0
        self._is_lost: bool | None = None

    @property
    def is_pending(self) -> bool:
        """Whether this member leads, and that is not recorded yet."""
        return bool(self._leads_since)

    def notice(self, keys: Keys, records: Iterable[Record]) -> None:
        """Take in the cluster's keys; `records` are all that this agent has."""
        me = self._agent.member.name
        leader = leader_in(keys)
        cluster = cluster_state(keys)
        now = time.time()
        if leader and cluster and not cluster.failover:
            last = self._sightings.get(leader) or Sighting(leader, now, 0)
            if lease := _agent_lease(keys, leader):
                last = replace(last, lease=lease, lease_at=now)
            self._sightings[leader] = replace(last, at=now, request=_request(keys))
        ordered = sorted(records, key=moment) if leader == me else []
        changes = (each for each in reversed(ordered) if each.get("topic") == LEADER)
        previous: dict[str, Any] = next(changes, {})
        if leader != me or previous.get("leader") == me:
            self._leads_since = 0.0
            self._is_lost = None
        elif not previous:
            self._record({})
        else:
            self._leads_since = self._leads_since or now
            self._explain(keys, ordered, previous, follows=bool(cluster and cluster.follows))

    def _explain(
        self, keys: Keys, records: Sequence[Record], previous: Record, *, follows: bool
    ) -> None:
        """It may take several rounds until all that is needed is known."""
        sighting = self._sightings.get(previous["leader"])
        if sighting and sighting.at < moment(previous):
            sighting = None
        evidence = Evidence(previous, sighting, keys, records, bool(self._is_lost))
        own = self._places[self._agent.member.name].machine
        servers = [each for each in records if each.get("topic") == SERVER]
        start = next((each for each in reversed(servers) if each["machine"] == own), None)
        if start and (start["outcome"] in (STOPPED, CRASH) or start["at"] < moment(previous)):
            start = None
        if not (start or follows) and time.time() - self._leads_since < STANDBY_SECONDS + 2:
            return
        facts = explained(evidence, start, self._leads_since)
        if facts["cause"] != PLANNED and self._is_lost is None:
            self._is_lost = sighting is not None and self._has_fallen_silent(sighting, keys)
            return  # the other agents have published their last events meanwhile
        self._record({**facts, "follows": follows})

    def _has_fallen_silent(self, sighting: Sighting, keys: Keys) -> bool:
        """Whether that leader's agent ran until then, and no longer renews its lease.

        One renewal proves nothing, since each election of etcd renews all leases.
        """
        if sighting.at - sighting.lease_at > _RAN_SECONDS:
            return False
        if _agent_lease(keys, sighting.leader) != sighting.lease:
            return True
        renewals = 0
        before = self._etcd.seconds_left(sighting.lease)
        for _ in attempts(_RENEWAL_SECONDS, 0.4):
            left = self._etcd.seconds_left(sighting.lease)
            renewals += left > before
            before = left
            if renewals > 1 or left < 0:
                break
        return renewals <= 1

    def _record(self, facts: Mapping[str, Any]) -> None:
        """What is `done` is sent as an alert."""
        member = self._agent.member
        machines = " ".join(place.machine for place in self._places.values())
        change = {**facts, "cluster": member.cluster, "leader": member.name, "machines": machines}
        text = leader_text({**change, "host": self._places[member.name].host})
        is_unplanned = facts.get("cause", PLANNED) != PLANNED
        self._agent.event("done" if is_unplanned else "seen", text, topic=LEADER, **change)
        self._leads_since = 0.0
