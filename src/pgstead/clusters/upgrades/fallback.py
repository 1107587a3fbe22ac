"""Checks whether a rollback of a major upgrade is possible.

The machines keep all that is known of it: see `agent/upgrades/fallback.py`.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from pgstead.agent.common.units import format_size, some
from pgstead.agent.health.problems import rollback_ended, rollback_problem
from pgstead.clusters.backups.timelines import shown
from pgstead.errors import PgsteadError
from pgstead.modules.parts.scripts import call
from pgstead.modules.upgrades import SERVICE
from pgstead.parallel import for_each
from pgstead.platforms.base import Platform


@dataclass(frozen=True, slots=True)
class WayBack:
    """A server of the `old` version on the machine `follower`, which follows that on `source`.

    `address` is the source's. `databases` are by the name of their slot, and `shared` is a digest
    of roles and databases as they were at the upgrade.
    """

    old: str
    new: str
    source: str
    address: str
    follower: str
    until: float = 0.0
    databases: dict[str, str] = field(default_factory=dict)
    shared: str = ""


@dataclass(frozen=True, slots=True)
class Following:
    """The status of a rollback: why it has `ended` for good, or is `blocked` for the moment."""

    way: WayBack
    ended: str = ""
    blocked: str = ""
    behind: int = 0

    @property
    def is_open(self) -> bool:
        return not (self.ended or self.blocked)

    def __str__(self) -> str:
        title = f"rollback to PostgreSQL {self.way.old}"
        if self.ended:
            return str(rollback_problem(self.way.old, self.ended))
        if self.blocked:
            return f"{title} is not possible now: {self.blocked}"
        return (
            f"{title} is possible until {shown(self.way.until)}: it follows on {self.way.follower},"
            f" {format_size(self.behind)} behind"
        )


_PROBLEMS = {
    "hopeless": "tables with generated columns or types such as json need a primary key",
    "generated_key": "the old version cannot follow tables whose key has a generated column",
    "generated_identity": (
        "PostgreSQL 18 would refuse updates of tables with generated columns, unless they get"
        " REPLICA IDENTITY DEFAULT"
    ),
    "tablespaces": "one machine cannot keep two versions of a tablespace",
    "wal_apart": "a rollback would not keep WAL on a disk of its own",
}
_NOTES = {
    "keyless": "replication to it is slow for tables without a primary key",
    "apart": "unlogged tables and materialized views are not replicated to it",
    "templates": "templates and databases that take no connections are not replicated to it",
    "large": "no rollback is possible once a large object changes",
    "slots": "after a rollback, subscribers have to copy their tables again",
}


def findings(found: Mapping[str, Sequence[str]]) -> tuple[list[str], list[str]]:
    """Why no rollback would work, and what one would lack, by the source's `survey`."""
    problems, notes = (
        [f"{words} ({some(found[kind])})" for kind, words in table.items() if found.get(kind)]
        for table in (_PROBLEMS, _NOTES)
    )
    return [*found["problems"], *problems], notes


def look(platform: Platform, members: Iterable[str]) -> Following | None:
    """Ask the machines of a cluster; None if none of them knows of a possible rollback."""

    def ask(machine: str) -> Any:
        with suppress(PgsteadError, ValueError):
            return json.loads(platform.reach(machine).run(call(SERVICE, "look"), timeout=20).stdout)
        return {}

    return _judged(for_each(ask, members))


def _judged(answers: Mapping[str, Mapping[str, Any]]) -> Following | None:
    way = next((WayBack(**one["way"]) for one in answers.values() if one), None)
    if way is None:
        return None
    source, follower = answers.get(way.source, {}), answers.get(way.follower, {})
    if why := rollback_ended(answers, time.time()):
        return Following(way, ended=why)
    for machine, version, said in (
        (way.source, way.new, source),
        (way.follower, way.old, follower),
    ):
        if "large" not in said:
            why = "".join(f": {line}" for line in said.get("error", "").splitlines()[:1])
            return Following(way, blocked=f"PostgreSQL {version} on {machine} does not answer{why}")
    silent = f"the old version does not follow; see {follower['log']} on {way.follower}"
    return Following(way, blocked="" if source["follows"] else silent, behind=int(source["behind"]))
