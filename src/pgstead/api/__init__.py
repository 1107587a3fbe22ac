"""The library. Programs import these names from `pgstead`, which loads them on demand."""

from pgstead.agent.health.finding import Finding
from pgstead.api.results import Change, Plan, Status
from pgstead.api.several_stacks import overview
from pgstead.api.stack import Stack, open  # noqa: A004 - as `tarfile.open`
from pgstead.clusters.backups.catalog import Backups
from pgstead.drills.result import Drilled
from pgstead.operations.availability.failover import FailedOver
from pgstead.operations.backups.restore import Restored
from pgstead.operations.common.results import Destroyed, MemberStatus, SwitchedOver, Up
from pgstead.operations.imports.run import Imported
from pgstead.operations.sites.promote import Promoted
from pgstead.operations.status.overview import Summary
from pgstead.operations.timeline.history import Timeline
from pgstead.operations.undo.result import Undone
from pgstead.operations.undo.search import Transaction
from pgstead.operations.upgrades.major import Upgraded

__all__ = [
    "Backups",
    "Change",
    "Destroyed",
    "Drilled",
    "FailedOver",
    "Finding",
    "Imported",
    "MemberStatus",
    "Plan",
    "Promoted",
    "Restored",
    "Stack",
    "Status",
    "Summary",
    "SwitchedOver",
    "Timeline",
    "Transaction",
    "Undone",
    "Up",
    "Upgraded",
    "open",
    "overview",
]
