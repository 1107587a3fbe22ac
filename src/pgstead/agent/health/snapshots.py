"""What is wrong with the snapshots of a standalone etcd cluster. Pure.

It reads what `backups/etcd-backup.sh.j2` prints.
"""

from __future__ import annotations

import calendar
import time
from collections.abc import Iterable
from typing import NamedTuple

from pgstead.agent.backups.repository_names import backups_title
from pgstead.agent.health.backups import backup_finding, local_time
from pgstead.agent.health.finding import Finding

_FIRST_SNAPSHOT = 15 * 60
"""Seconds after which the first snapshot is late. It is begun once etcd has a key."""


class SnapshotFacts(NamedTuple):
    """`newest` is when the last one was taken, 0 if none was; `failed` is why the last try failed.

    `age` is for how many seconds snapshots have been set up, or 0 if there is nothing to save.
    """

    cluster: str
    repository: str
    newest: float
    failed: str
    age: int


def snapshot_findings(facts: SnapshotFacts, interval: float, now: float) -> list[Finding]:
    if facts.failed:
        what, words = "failed", f"the last one failed: {facts.failed}"
    elif facts.newest and now - facts.newest > 2 * interval:
        what, words = "late", f"the last one was taken on {local_time(facts.newest)}"
    elif not facts.newest and facts.age > _FIRST_SNAPSHOT:
        what, words = "late", "there is none, although etcd has data; `pgstead backup` shows why"
    else:
        return []
    text = f"backups of {backups_title(facts.cluster, facts.repository)}: {words}"
    return [backup_finding(facts.cluster, facts.repository, text, what)]


def unlisted_words(cluster: str, repository: str, why: str) -> str:
    return f"the snapshots of {backups_title(cluster, repository)} cannot be listed: {why}"


def taken_at(label: str) -> float:
    """The time in a snapshot's name, such as `20261218T140307Z-1234`."""
    return float(calendar.timegm(time.strptime(label[:16], "%Y%m%dT%H%M%SZ")))


def script_reason(said: str) -> str:
    """The last words; etcd's tools tell in JSON what they do before."""
    lines = [line.strip() for line in said.splitlines()]
    return "; ".join([line for line in lines if line and not line.startswith("{")][-2:])


def last_failure(notes: Iterable[str], newest: float) -> str:
    """Why the last snapshot failed, from the members' answers to the verb `failed`.

    A member that led once may have failed before another one took the `newest`.
    """
    parts = (note.partition("\n") for note in notes if note)
    since, said = max(((float(at), said) for at, _, said in parts), default=(0.0, ""))
    return script_reason(said) if since > newest else ""
