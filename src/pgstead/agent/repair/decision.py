"""When the agent may repair its server, beyond the conditions that it shares with `up`. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from pgstead.agent.daemon.keys import HOLD_KEY, LEADING_ROLES, PRESENCE_KEYS, REPAIR_KEY
from pgstead.agent.rebuild.conditions import COPYING, PAUSED_CLUSTER

MOST_COPIES = 3
"""In a day. A standby that breaks more often has a fault that no copy repairs."""

_COPIES_WINDOW, _ROOMS_WINDOW = 24 * 3600, 3600

_UNKNOWN_TIMELINE = re.compile(r"requested timeline (\d+) is not in this server's history")


class RepairView(NamedTuple):
    """What etcd says of a cluster. `members` are the values that Patroni publishes.

    The holder of the leader key is the `leader` only once it is promoted: until then it may lack
    commits. The cluster is `busy` while a command or another repair is at work. `obstacle` is what
    keeps repairs back until a person acts.
    """

    leader: str
    members: Mapping[str, Mapping[str, Any]]
    busy: bool
    obstacle: str

    @classmethod
    def of(cls, keys: Mapping[str, str]) -> RepairView:
        """From the keys below the cluster's prefix."""

        def below(prefix: str) -> dict[str, Any]:
            names = (key for key in keys if key.startswith(prefix))
            return {key[len(prefix) :]: json.loads(keys[key]) for key in names}

        facts = (one["tasks"].get("repair", {}) for one in below(PRESENCE_KEYS).values())
        obstacles = [unfinished_words(one.get("unfinished", "")) for one in facts]
        obstacles.append(
            PAUSED_CLUSTER if json.loads(keys.get("config", "{}")).get("pause") else ""
        )
        busy = HOLD_KEY in keys or REPAIR_KEY in keys
        members, holder = below("members/"), keys.get("leader", "")
        leader = holder if members.get(holder, {}).get("role") in LEADING_ROLES else ""
        return cls(leader, members, busy, next(filter(None, obstacles), ""))

    @property
    def copying(self) -> set[str]:
        """The members that are being copied. That holds no lock, since it may take hours."""
        return {name for name, one in self.members.items() if one.get("state") == COPYING}


def is_on_dead_timeline(logged: Iterable[str], checkpoint_timeline: int) -> bool:
    """Whether a standby asks the leader for a timeline that it began in a broken promotion.

    PostgreSQL never leaves such a timeline while it runs, but it takes the newest one when it
    starts. A member with a checkpoint on that timeline has led there, and waits for a rewind.
    """
    asked = (int(number) for line in logged for number in _UNKNOWN_TIMELINE.findall(line))
    return any(timeline != checkpoint_timeline for timeline in asked)


def has_lost_parameters(configuration: str, parameters: Mapping[str, object]) -> bool:
    """Whether Patroni has written what its own session saw, instead of the cluster's `parameters`.

    It does so if it has started beside a running standby before it got patroni/running_server.py.
    Settings that the session overrides are then missing. The sign of it is that those of TCP are
    0, as on every Unix socket.
    """
    zeros = re.findall(r"^(tcp_\w+) = '0'$", configuration, re.MULTILINE)
    return any(re.search("[1-9]", str(parameters.get(name, 0))) for name in zeros)


def unfinished_words(command: str) -> str:
    """The obstacle that an unfinished `restore` or `upgrade` is; empty for none."""
    return command and f"`pgstead {command}` is not finished; run it again"


def wal_handling(leader: str | None, full: Collection[str]) -> str:
    """What the first of the `full` servers does with WAL that is not archived.

    Only one server may archive (`push`) it. A leader with room has the same WAL, and does so.
    """
    return "keep" if leader and leader not in full else "push"


def recent_copies(began: Iterable[float], now: float) -> list[float]:
    """The copies that count towards `MOST_COPIES`."""
    return [one for one in began if now - one < _COPIES_WINDOW]


def repair_delay(patience: float, rooms: Iterable[float], now: float) -> float:
    """Seconds before the next attempt: they double each time that room was made lately."""
    return patience * 2.0 ** min(4, sum(now - one < _ROOMS_WINDOW for one in rooms))


def ahead_after_interruption(
    *, ahead: bool | None, began_on: str, leads_on: str, has_control_file: bool
) -> bool | None:
    """Whether data holds what the leader lacks, where its own WAL may not tell.

    Half a copy has no control file, and may have no WAL. It `began_on` a timeline of a leader that
    had everything. While the leader is on that timeline, a standby has nothing from anybody else.
    """
    half_copied = ahead is None and not has_control_file and began_on == leads_on != ""
    return False if half_copied else ahead
