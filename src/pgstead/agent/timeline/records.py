"""A record of the timeline is an agent's event as JSON, with the place where it happened. Pure.

Every record has `format`, `key`, `at` and `text`. Records with the same key are the same event,
whoever has copied it. A `topic` says which further facts it has, and `began` when it happened, if
that was before it was recorded. Times are in seconds since 1970. A release may add topics and
facts; `FORMAT` rises only when one gets another meaning.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from pgstead.agent.daemon.keys import COMMANDS_KEY, EVENT_KEYS

FORMAT = 1

Record = dict[str, Any]

COMMAND, LEADER, ALERT, BACKUP, REBOOT = "command", "leader", "alert", "backup", "reboot"

SERVER = "server"
"""The topic of a server that has stopped taking writes, or has begun to."""

PROMOTION = "promotion"
"""The topic of a line in Patroni's history."""

SENTINEL = "sentinel"

_LONGEST_TEXT = 500

_TIMES = ("began", "ended", "since", "outage")
_LAST_MOMENT = 2**35


class Place(NamedTuple):
    """A server's machine, and its host if the stack file names one."""

    machine: str
    host: str = ""


Places = Mapping[str, Place]
"""By the name of a member or standalone server."""


def record_of(event: Mapping[str, Any], place: Place | None = None) -> Record:
    """Raises `KeyError` or `TypeError` if that is no event."""
    machine, host = place or Place("")
    own = {"format": FORMAT, "key": f"{machine} {event['at']}", "machine": machine, "host": host}
    return {**own, **event, "text": event["text"][:_LONGEST_TEXT]}


def moment(record: Record) -> float:
    """When it happened."""
    return float(record.get("began") or record["at"])


def is_record(value: object) -> bool:
    """Whether this release can read it. Machines and etcd may hold anything."""
    if not isinstance(value, dict) or value.get("format") != FORMAT:
        return False
    times = [value.get("at"), *(value.get(name) or 0 for name in _TIMES)]
    return (
        all(isinstance(time, (int, float)) and 0 <= time < _LAST_MOMENT for time in times)
        and all(isinstance(value.get(name), str) for name in ("key", "text"))
        and not any(isinstance(fact, (list, dict)) for fact in value.values())
    )


def records_in_lines(text: str) -> Iterator[Record]:
    """Those of an archive. A line that was cut off, or has another format, is passed over."""
    for line in text.splitlines():
        with suppress(ValueError):
            if is_record(record := json.loads(line)):
                yield record


def records_in_list(text: str, place: Place | None = None) -> Iterator[Record]:
    """Those of a JSON list of events, such as the last ones of the agent in that place."""
    with suppress(ValueError, TypeError):
        for event in json.loads(text):
            with suppress(KeyError, TypeError):
                if is_record(record := record_of(event, place)):
                    yield record


def records_in_etcd(keys: Mapping[str, str], cluster: str, places: Places) -> Iterator[Record]:
    """The last events of a cluster's agents and of commands, and Patroni's history."""
    for member, place in places.items():
        yield from records_in_list(keys.get(EVENT_KEYS + member, ""), place)
    yield from records_in_list(keys.get(COMMANDS_KEY, ""))
    yield from _promotions(keys.get("history", ""), cluster, places)


def _promotions(history: str, cluster: str, places: Places) -> Iterator[Record]:
    """A line is `[timeline, position, reason, time, leader]`; the last two may be missing."""
    with suppress(ValueError, TypeError):
        for line in json.loads(history):
            with suppress(ValueError, TypeError, IndexError):
                at = datetime.fromisoformat(line[3]).timestamp()
                leader = str(line[4])
                event = {"at": at, "text": "", "topic": PROMOTION, "key": f"promotion {at:.3f}"}
                event.update(cluster=cluster, leader=leader)
                yield record_of(event, places.get(leader))


def supersedes(record: Record, known: Record | None) -> bool:
    """Only a command is recorded twice: when it begins, and when it ends."""
    return known is None or bool(record.get("ended") and not known.get("ended"))


def distinct(records: Iterable[Record]) -> list[Record]:
    """Each event once, the oldest first."""
    by_key: dict[str, Record] = {}
    for record in records:
        if supersedes(record, by_key.get(record["key"])):
            by_key[record["key"]] = record
    return sorted(by_key.values(), key=moment)
