"""The data that the console's pages show: frozen, so that a page can be made from any moment."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from pgstead.agent.timeline.entries import Entry
from pgstead.clusters.backups.catalog import Backups
from pgstead.console.jobs import Job
from pgstead.console.record import Outage, Point
from pgstead.engine.plan import Plan
from pgstead.errors import PgsteadError
from pgstead.operations.availability.drill_reports import Kept
from pgstead.operations.planning.plan import SavedPlan
from pgstead.operations.status.poller import Look


@dataclass(frozen=True, slots=True)
class Planned:
    """What `up` would do, or why that cannot be said.

    `saved` is what keeps `up` from doing anything else. It is None for a plan that is refused.
    """

    plan: Plan | None = None
    saved: SavedPlan | None = None
    error: PgsteadError | None = None
    warnings: tuple[str, ...] = ()

    @property
    def fingerprint(self) -> str:
        """Tells this plan from another one."""
        return self.saved.fingerprint if self.saved else ""


@dataclass(frozen=True, slots=True)
class Archive:
    """The backups of each cluster and server, or why they cannot be seen."""

    found: tuple[Backups, ...] = ()
    error: PgsteadError | None = None
    configured: bool = True


@dataclass(frozen=True, slots=True)
class Facts:
    """All that is known of one stack. What is None was not looked at yet.

    `opened` is when the console was started, and `succeeded` when another leader took over last, as
    far as the console saw it. `measures` tells that it writes to know how long that takes, and
    `not_measured` why it cannot. `connections` are the endpoints, and their strings for libpq.
    """

    name: str
    file: Path
    opened: datetime
    may_change: bool = False
    measures: bool = False
    not_measured: str = ""
    look: Look | None = None
    points: Sequence[Point] = ()
    outages: Sequence[Outage] = ()
    succeeded: datetime | None = None
    plan: Planned | None = None
    archive: Archive | None = None
    events: Sequence[Entry] = ()
    drills: Sequence[Kept] = ()
    job: Job | None = None
    log: str = ""
    connections: Sequence[tuple[str, str]] = ()
