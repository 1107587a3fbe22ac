"""The plan and the status as the library returns them. Both print as their commands do."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from io import StringIO

from rich.console import Console

from pgstead.cli import plan_view, status_view
from pgstead.cli.terminal import WIDE
from pgstead.engine import plan_words
from pgstead.engine.plan import Action
from pgstead.operations.common import results
from pgstead.operations.planning.plan import SavedPlan
from pgstead.operations.planning.plan_report import PlanReport
from pgstead.redaction import redact


@dataclass(frozen=True, slots=True)
class Change:
    """What `up` would do to a resource, such as `machine.postgres-1`.

    `action` is create, update, replace, delete or forget. It is refuse if data would be lost, leave
    if the change is postponed, and unknown if the resource could not be checked.
    """

    address: str
    action: str
    reasons: tuple[str, ...]
    differences: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    """What `up` would do. `changes` is empty if the stack matches its file.

    `clients` are sentences about what applications will notice. Unlike the engine's plan, this one
    holds no file contents and no secrets, so a program may log it.
    """

    summary: str
    changes: tuple[Change, ...]
    clients: tuple[str, ...]
    warnings: tuple[str, ...]
    _text: str = field(repr=False)
    _saved: SavedPlan = field(repr=False)

    def __str__(self) -> str:
        return self._text


class Status(results.Status):
    """A stack at one moment: its `members`, and a `Finding` for each of its `problems`."""

    __slots__ = ()

    @property
    def healthy(self) -> bool:
        """Whether every member is healthy, and there is no problem."""
        return self.whole

    @property
    def leader(self) -> str | None:
        """The machine of Patroni's leader; None if there is none, or more than one."""
        roles = ("leader", results.STANDBY_LEADER)
        leaders = [member.machine for member in self.members if member.role in roles]
        return leaders[0] if len(leaders) == 1 else None

    def __str__(self) -> str:
        return _printed(status_view.show, self)


def plan_of(report: PlanReport, warnings: tuple[str, ...], saved: SavedPlan) -> Plan:
    changes = tuple(
        Change(
            change.address,
            change.action.value,
            tuple(map(redact, change.reasons)),
            tuple(redact(plan_words.in_words(each)) for each in plan_words.differences(change)),
        )
        for change in report.plan.changes
        if change.action is not Action.NONE
    )
    clients = tuple(plan_words.sentences(report.plan.impacts))
    warnings = tuple(map(redact, warnings))
    lines = (*(f"warning: {text}" for text in warnings), _printed(plan_view.show_report, report))
    return Plan(report.plan.summary, changes, clients, warnings, "\n".join(lines), saved)


def status_of(status: results.Status) -> Status:
    return Status(**{each.name: getattr(status, each.name) for each in fields(status)})


def _printed[T](show: Callable[[T, Console], None], result: T) -> str:
    """What a command prints into a pipe."""
    output = StringIO()
    show(result, Console(file=output, width=WIDE, color_system=None, force_jupyter=False))
    return redact("\n".join(line.rstrip() for line in output.getvalue().splitlines()))
