"""A plan: what to do about every resource, and when."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, StrEnum

from pgstead.engine.resource import (
    Recorded,
    Resource,
    Unknown,
    Value,
)
from pgstead.machine import OnChange

MACHINE = "machine"
EXTENSIONS = "extensions"
POOLING = "pooler"
ETCD = "etcd"
PACKAGE = "package:"
"""Prefix of attributes that say which version of a package is wanted."""

SETUP = "setup:"
"""Prefix of attributes that say whether a setup command has run."""

CANNOT_RUN = "cannot run: "
"""Prefix of the value of a package or a setup that fails its trial; the reason follows."""

RUNNING = "running:"
"""Prefix of attributes that say whether a service is `running`, `stopped` or `unsupervised`."""


class Action(StrEnum):
    """What to do about a resource."""

    NONE = "none"
    CREATE = "create"
    UPDATE = "update"
    REPLACE = "replace"
    DELETE = "delete"
    FORGET = "forget"
    UNKNOWN = "unknown"
    LEAVE = "leave"
    REFUSE = "refuse"


class Phase(IntEnum):
    """When a change takes place; each phase begins when the one before has ended.

    Repairs come first, since a server that is down can be neither asked nor changed.

    PostgreSQL's passwords change on the server before the files that hold them (`SETTINGS`, then
    `FILES`): open sessions stay, and failed logins are tried again.

    For etcd's users it is the other way round (`ACCESS` after `FILES`): a changed password ends the
    user's tokens at once, and a Patroni that cannot log in again within `retry_timeout` demotes its
    primary. So Patroni reads the new password first: it keeps its token until the change, and then
    logs in with the new password.

    Servers that are created or restarted come after both, since they log in again. Removal follows.
    `LAST` is for changes that wait until a leader has given way (`Change.later`).
    """

    REPAIR = 0
    SETTINGS = 1
    FILES = 2
    ACCESS = 3
    CREATE = 4
    MACHINES = 5
    DELETE = 6
    LAST = 7


@dataclass(frozen=True, slots=True)
class Difference:
    """An attribute that is not as it should be; `drift` if it was correct once."""

    key: str
    label: str
    before: Value | Unknown
    after: Value
    on_change: OnChange
    drift: bool = False
    hidden: bool = False

    @property
    def cannot_run(self) -> bool:
        """Whether it is software that is there, and fails its trial."""
        return self.key.startswith((PACKAGE, SETUP)) and str(self.before).startswith(CANNOT_RUN)


@dataclass(frozen=True, slots=True)
class Unseen:
    """An attribute that could not be read, and why."""

    key: str
    label: str
    reason: str


@dataclass(frozen=True, slots=True)
class Impact:
    """Something that clients notice of a change.

    `kind` is for programs, and `subject` is the cluster or machine. `brief` are a few words for the
    change's own line; `text` are whole sentences, which several changes may share.
    """

    kind: str
    subject: str
    brief: str
    text: str


@dataclass(frozen=True, slots=True)
class Change:
    """What happens to one resource, and why.

    `reasons` also say, once for all of them, why the `unseen` attributes cannot be read.
    `exclusive` changes disturb a running service: they are made one at a time in a whole stack. A
    change that is `held` starts something that logs in with a password that the same plan changes.
    `later` is a phase to which it is put off. `impacts` are what clients will notice of it.
    """

    address: str
    action: Action
    reasons: tuple[str, ...] = ()
    differences: tuple[Difference, ...] = ()
    resource: Resource | None = None
    recorded: Recorded | None = None
    exclusive: bool = False
    held: bool = False
    unseen: tuple[Unseen, ...] = ()
    later: Phase | None = None
    impacts: tuple[Impact, ...] = ()

    @property
    def kind(self) -> str:
        """The resource's kind: the part of its address before the first dot."""
        return self.address.partition(".")[0]

    @property
    def name(self) -> str:
        """The resource's name: the part of its address after the first dot."""
        return self.address.partition(".")[2]

    @property
    def effect(self) -> OnChange:
        """The most disruptive of the differences' effects."""
        effects = [difference.on_change for difference in self.differences]
        return max(effects, key=lambda effect: effect.severity, default=OnChange.CREATE_ONLY)

    @property
    def changed(self) -> Mapping[str, OnChange]:
        """The keys that differ, and what it takes to change each."""
        return {difference.key: difference.on_change for difference in self.differences}

    @property
    def broken(self) -> Mapping[str, OnChange]:
        """Software that is gone or cannot run; to install it again interrupts nothing."""
        wanted = self.resource.attributes if self.resource else {}
        return {
            one.key: OnChange.RELOAD
            for one in self.differences
            if one.cannot_run or (one.drift and one.key in wanted and wanted[one.key].ahead)
        }

    @property
    def ahead(self) -> Mapping[str, OnChange]:
        """The part of a later update that other changes may need; it interrupts nothing."""
        if self.action is not Action.UPDATE or not self.resource or self.phase <= Phase.SETTINGS:
            return {}
        wanted = self.resource.attributes
        seen = (one.key for one in self.differences if not isinstance(one.before, Unknown))
        early = {key: OnChange.RELOAD for key in seen if key in wanted and wanted[key].ahead}
        return {**early, **self.broken}

    @property
    def phase(self) -> Phase:
        """When it takes place."""
        return self._usual_phase() if self.later is None else self.later

    @property
    def is_prepared(self) -> bool:
        """Whether these are settings that are put off, and begin in their usual phase."""
        return self.later is not None and self._usual_phase() is Phase.SETTINGS

    def _usual_phase(self) -> Phase:  # noqa: PLR0911 - one for each case
        if self.action in (Action.DELETE, Action.FORGET):
            return Phase.DELETE
        if self.kind in (EXTENSIONS, POOLING):  # after packages and restarts
            return Phase.MACHINES
        if self.action is not Action.UPDATE:
            return Phase.CREATE if self.action is Action.CREATE else Phase.MACHINES
        # Nothing waits for a service beside the servers, and its machine's files may need settings.
        started = (how for key, how in self.changed.items() if key.startswith(RUNNING))
        if any(how is not OnChange.RELOAD for how in started):
            return Phase.CREATE if self.held else Phase.REPAIR
        if self.kind == MACHINE:
            return self._phase_of_machine()
        if self.kind == ETCD and not self.exclusive:
            return _access(self.differences)
        return Phase.MACHINES if self.kind == ETCD else Phase.SETTINGS

    def _phase_of_machine(self) -> Phase:
        """Packages come first: settings may need what is in them.

        A restart waits until no machine's software is broken, since it needs the others healthy.
        """
        if self.exclusive and self.broken:
            return Phase.MACHINES
        if self.changed and all(key.startswith((PACKAGE, SETUP)) for key in self.changed):
            return Phase.REPAIR
        return Phase.MACHINES if self.exclusive else Phase.FILES


def _access(differences: Collection[Difference]) -> Phase:
    """When etcd's users change: at once for drift and for new users, else after the files."""
    if differences and all(difference.drift for difference in differences):
        return Phase.REPAIR
    new = any(difference.before is None for difference in differences)
    return Phase.SETTINGS if new else Phase.ACCESS


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes of all resources, in order.

    `renewed` are clusters that start from nothing, since all members lost their data. They are
    recorded before the first step, so that a rerun continues.
    """

    changes: tuple[Change, ...]
    renewed: tuple[Recorded, ...] = ()

    @property
    def pending(self) -> tuple[Change, ...]:
        """The changes that do something."""
        idle = (Action.NONE, Action.UNKNOWN, Action.LEAVE, Action.REFUSE)
        return tuple(change for change in self.changes if change.action not in idle)

    @property
    def refused(self) -> tuple[Change, ...]:
        """Changes that are refused; a plan with any of them is not applied."""
        return self._of(Action.REFUSE)

    @property
    def unknown(self) -> tuple[Change, ...]:
        """Resources that could not be checked."""
        return self._of(Action.UNKNOWN)

    @property
    def left_out(self) -> tuple[Change, ...]:
        """Changes that are postponed, since a host or a cluster's member is down."""
        return self._of(Action.LEAVE)

    @property
    def impacts(self) -> tuple[Impact, ...]:
        """All that clients will notice, in the order of the changes."""
        return tuple(impact for change in self.pending for impact in change.impacts)

    def _of(self, action: Action) -> tuple[Change, ...]:
        return tuple(change for change in self.changes if change.action is action)

    @property
    def summary(self) -> str:
        """The plan in one line."""
        counts = Counter(change.action for change in self.changes)
        same = counts.pop(Action.NONE, 0)
        if not counts:
            return f"Nothing to do: all {same} resources match the stack file."
        words = [f"{counts[action]} to {action}" for action in Action if counts[action]]
        text = ", ".join(words).replace("to unknown", "cannot be checked")
        text = text.replace("to leave", "postponed")
        return f"Plan: {text}; {same} unchanged." if same else f"Plan: {text}."

    def with_reasons(self, more: Mapping[str, Sequence[str]]) -> Plan:
        """A copy of the plan, with more reasons for the changes at these addresses."""
        changes = (replace(c, reasons=(*c.reasons, *more.get(c.address, ()))) for c in self.changes)
        return replace(self, changes=tuple(changes))

    def with_last(self, last: Collection[str]) -> Plan:
        """A copy of the plan, with those addresses and their dependents last in their phases."""
        late: set[str] = set()
        for change in self.changes:
            known = change.resource or change.recorded
            if change.address in last or (known and late.intersection(known.after)):
                late.add(change.address)
        ordered = sorted(self.changes, key=lambda c: (c.phase, c.address in late))
        return replace(self, changes=tuple(ordered))

    def phases(self) -> Iterator[tuple[Phase, tuple[Change, ...]]]:
        """The pending changes by phase, without empty phases. Those that are prepared have two."""
        for phase in Phase:
            changes = tuple(
                change
                for change in self.pending
                if change.phase is phase or (change.is_prepared and phase is Phase.SETTINGS)
            )
            if changes:
                yield phase, changes
