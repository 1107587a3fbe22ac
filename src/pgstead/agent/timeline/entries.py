"""The timeline as people read it: the records of all sources, merged and put into words. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timezone

from pgstead.agent.timeline.records import (
    ALERT,
    COMMAND,
    LEADER,
    PROMOTION,
    SENTINEL,
    SERVER,
    Record,
    distinct,
    moment,
)

PLANNED, HOST_LOST, CRASHED, STALLED = "planned", "host-lost", "crashed", "stalled"
BY_PATRONI, BY_SENTINEL, UNKNOWN = "patroni", "sentinel", "unknown"
"""The causes of a change of leader. The first leader that is recorded has none."""

UNFINISHED = "unfinished"
"""The outcome of a command whose end is not recorded: it still runs, or was killed."""

SAME_CHANGE_SECONDS = 30.0
"""What different sources say within this time is about the same change of leader."""

_FAILOVER_TASKS = ("failover", "succession")


@dataclass(frozen=True)
class Entry:
    """One thing that happened. Times are in UTC, and what does not apply is empty or None.

    `kind` is `command`, `leader`, `alert`, `backup`, `repair`, `reboot`, `server`, `agent` or
    `sentinel`. `text` says all of it in one line. `by` is the author of a `command`, also of one
    that has changed the leader. Such a change has a `cause`, the new `leader` and the `former` one,
    and the seconds of its write `outage` if they are known.
    """

    at: datetime
    kind: str
    text: str
    machine: str = ""
    host: str = ""
    by: str = ""
    command: str = ""
    outcome: str = ""
    summary: str = ""
    ended: datetime | None = None
    cluster: str = ""
    leader: str = ""
    former: str = ""
    cause: str = ""
    outage: float | None = None


def merged(records: Iterable[Record]) -> list[Entry]:
    """The entries for these records, which may repeat each other. The newest is the first."""
    ordered = distinct(records)
    commands = [record for record in ordered if record.get("topic") == COMMAND]
    changes = [_with_measured_outage(change, commands) for change in _changes(ordered, commands)]
    others = (
        record
        for record in ordered
        if record.get("topic") not in (LEADER, PROMOTION) and not _is_detail(record, changes)
    )
    entries = [_entry(record) for record in (*others, *changes)]
    return sorted(entries, key=lambda entry: entry.at)[::-1]


def _changes(records: Sequence[Record], commands: Sequence[Record]) -> Iterator[Record]:
    """Those that agents have recorded, and those that only Patroni's history has."""
    recorded = [record for record in records if record.get("topic") == LEADER]
    promotions = [record for record in records if record.get("topic") == PROMOTION]
    unrecorded = [
        promotion
        for promotion in promotions
        if not any(_is_same_change(promotion, change) for change in recorded)
    ]
    sentinels_steps = [
        record["at"]
        for record in records
        if record.get("topic") == SENTINEL and record.get("kind") == "decided"
    ]
    leaders: dict[str, Record] = {}
    for change in sorted((*recorded, *unrecorded), key=moment):
        cluster = change.get("cluster", "")
        former = leaders.get(cluster, {})
        leaders[cluster] = change
        if former.get("leader") == change.get("leader"):
            continue  # it was promoted again after a restart, or its agent has recorded it late
        since = max(moment(change) - 2 * SAME_CHANGE_SECONDS, moment(former) if former else 0)
        fenced = any(since < at <= moment(change) for at in sentinels_steps)
        if change["topic"] == LEADER and (change.get("cause") or not former):
            yield {**change, "fenced": fenced}
            continue
        command = command_at(moment(change), commands)
        is_planned = command.get("chooses_leader") or command.get("command") == "switchover"
        yield {
            **change,
            "topic": LEADER,
            "cause": PLANNED if is_planned else BY_SENTINEL if fenced else UNKNOWN,
            "fenced": fenced,
            "former": former.get("leader", ""),
            "former_host": former.get("host", ""),
            "command": command.get("command", ""),
            "by": command.get("by", ""),
        }


def _is_same_change(promotion: Record, change: Record) -> bool:
    is_same_member = all(promotion.get(name) == change.get(name) for name in ("cluster", "leader"))
    return is_same_member and abs(moment(promotion) - moment(change)) < SAME_CHANGE_SECONDS


def command_at(at: float, commands: Sequence[Record]) -> Record:
    """The command that was changing the stack then; empty if none was. They are oldest first."""
    begun = [command for command in commands if command["at"] <= at and not command.get("aside")]
    if not begun:
        return {}
    ended = begun[-1].get("ended") or begun[-1]["at"] + 3600
    return begun[-1] if at <= ended + 1 else {}


def _with_measured_outage(change: Record, commands: Sequence[Record]) -> Record:
    """A switchover measures what clients see, and that includes the pause of the poolers."""
    command = command_at(moment(change), commands)
    is_its_change = command.get("outage") and command.get("leader") == change.get("leader")
    return {**change, "outage": command["outage"]} if is_its_change else change


def _is_detail(record: Record, changes: Sequence[Record]) -> bool:
    """Whether it is only a step of a failover, or the entry of a change of leader says it too."""
    if record.get("kind") == "decided":
        return True
    if record.get("task") not in _FAILOVER_TASKS and record.get("topic") != SERVER:
        return False
    return any(
        (change.get("since") or moment(change)) - 1 <= record["at"] <= change["at"] + 1
        and record.get("machine") in str(change.get("machines", "")).split()
        for change in changes
    )


def leader_text(change: Record) -> str:
    """Who leads since that change, why, and for how long writes stopped."""
    leader = _member_on(change.get("leader"), change.get("host"))
    if not change.get("cause"):
        return f"{leader} is the leader"
    former = _member_on(change.get("former"), change.get("former_host"))
    instead = f" in place of {former}" if former else ""
    outage = change.get("outage")
    length = f"about {outage:.1f} s" if outage else "unknown length"
    effect = "the cluster follows another site" if change.get("follows") else None
    return f"{leader} became the leader{instead}: {_why(change)}; " + (
        effect or f"write outage of {length}"
    )


def _member_on(member: object, host: object) -> str:
    return f"{member} on {host}" if member and host else str(member or "")


def _why(change: Record) -> str:
    cause = change["cause"]
    former = change.get("former")
    command = f"`{change['command']}` by {change.get('by')}" if change.get("command") else ""
    if cause == PLANNED:
        return f"planned, {command or change.get('detail')}"
    place = change.get("former_host") or former
    failure = {
        HOST_LOST: f"{place} stopped answering",
        CRASHED: f"PostgreSQL crashed on {place}",
    }.get(cause, change.get("detail"))
    act = "the sentinel failed over" if change.get("fenced") else "Patroni failed over"
    if change.get("deposed"):
        act = f"the agents deposed the leader {former}"
    why = "cause unknown" if cause == UNKNOWN else ", and ".join(filter(None, (failure, act)))
    return f"{why} (during {command})" if command else why


def _command_text(command: Record) -> str:
    outcome = command.get("outcome") or UNFINISHED
    if command.get("ended"):
        outcome += f" after {command['ended'] - command['at']:.0f} s"
    said = "; ".join(str(part) for part in (command["text"], command.get("summary")) if part)
    return f"`{command.get('command')}` by {command.get('by')}, {outcome}" + (said and f": {said}")


def _entry(record: Record) -> Entry:
    kind = record.get("topic") or ("repair" if record.get("task") == "repair" else "agent")
    text = record["text"]
    place = record.get("host") or record.get("machine")
    if kind == LEADER:
        text = leader_text(record)
    elif kind == COMMAND:
        text = _command_text(record)
    elif kind == ALERT:  # it was recorded by whichever agent sends, and names its own place
        record = {**record, "machine": "", "host": ""}
    elif place:
        text = f"{place}: {text}"
    names = ["machine", "host", "by", "command", "outcome", "summary"]
    if kind == LEADER:
        names += ["cluster", "leader", "former", "cause"]
    return Entry(
        at=_utc(moment(record)),
        kind=_line(kind),
        text=_line(text),
        ended=_utc(record["ended"]) if record.get("ended") else None,
        outage=(record.get("outage") or None) if kind == LEADER else None,
        **{name: _line(record.get(name) or "") for name in names},
    )


def _utc(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, timezone.utc)


def _line(text: object) -> str:
    """Text from a machine must not steer a terminal."""
    return "".join(char if char.isprintable() else " " for char in str(text)).strip()
