"""Resources: what the plan compares. Absent is None; unseen is `Unknown`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Protocol

from pgstead.machine import OnChange

Value = str | int | float | bool | None
"""What an attribute holds: a JSON scalar; a digest where the content is long or secret."""


@dataclass(frozen=True, slots=True)
class Attribute:
    """One property of a resource, and what it takes to change it.

    `label` is its name for the user, e.g. "file /etc/haproxy/haproxy.cfg". `hidden` marks a digest,
    which the user does not need to see. What is `ahead` is put in place before a cluster's
    settings and databases, which may need it.
    """

    value: Value
    on_change: OnChange
    label: str
    hidden: bool = False
    ahead: bool = False


@dataclass(frozen=True, slots=True)
class Resource:
    """Something that should exist.

    `address` is `<kind>.<name>`; it is unique and never changes. `place` is kept in the state, to
    find and remove the resource when nothing else is known about it. `only_copy` marks data that
    exists nowhere else; `outlives`, data that survives when the resource is replaced. `loss` says
    what is lost if all members of its cluster (`place["cluster"]`) lose their data; empty if they
    may be created again without asking. `refused` says why the resource cannot be created or
    changed as requested. `body` is only for the provider.
    """

    address: str
    kind: str
    attributes: Mapping[str, Attribute]
    after: tuple[str, ...] = ()
    place: Mapping[str, Any] = field(default_factory=dict)
    holds_data: bool = False
    only_copy: bool = False
    outlives: bool = False
    loss: str = ""
    refused: tuple[str, ...] = ()
    body: Any = field(default=None, compare=False, repr=False)

    @property
    def values(self) -> dict[str, Value]:
        return {key: attribute.value for key, attribute in self.attributes.items()}


@dataclass(frozen=True, slots=True)
class Recorded:
    """What the state says about an existing resource.

    `status` is `creating`, `ready`, `updating`, `replacing` or `deleting`; all except `ready` mean
    that work was interrupted. Values that are being updated are None until the update ends.
    """

    address: str
    kind: str
    values: Mapping[str, Value]
    status: str = "ready"
    after: tuple[str, ...] = ()
    place: Mapping[str, Any] = field(default_factory=dict)
    holds_data: bool = False
    only_copy: bool = False


@dataclass(frozen=True, slots=True)
class Present:
    """A resource that exists, with its attributes' values.

    A missing key means that there was no value; `Unknown`, that it could not be read. `notes` are
    sentences for the plan, e.g. "runs outside its supervisor". `labels` name keys that the desired
    resource does not have. `outgrown` are keys that differ although nobody changed them.
    """

    values: Mapping[str, Value | Unknown]
    notes: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    outgrown: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Unknown:
    """Something that could not be checked, and why; it is never assumed to be unchanged.

    `down` means that its host or cloud is down: pgstead postpones its changes and goes on with the
    rest.
    """

    reason: str
    down: bool = False


Observed = Present | Unknown | None
"""`None` is absent."""


@dataclass(frozen=True, slots=True)
class Step:
    """One unit of work: recorded before and after, and safe to run again.

    `stops` is the service that it stops or restarts, or `EVERY_SERVICE` of its machine. `reloads`
    is the one that it tells to read its files again.

    `holds` are the machines that agents and alerts leave alone meanwhile, or the `WHOLE_CLUSTER`.
    None leaves that to whoever takes the step: an apply holds the machine that it changes.
    A step that `is_long` waits for a copy or for health, and writes nothing to the state. The
    state's lock is free for repairs meanwhile, so what the step has seen may be out of date.
    """

    title: str
    run: Callable[[], None] = field(repr=False)
    stops: str | None = None
    reloads: str | None = None
    holds: tuple[str, ...] | None = None
    is_long: bool = False


EVERY_SERVICE = "*"

WHOLE_CLUSTER = ("*",)
"""The hold of a step that stops, restarts or moves the leader or etcd: no fast failover."""

Steps = Iterator[Step]


def holding(holds: tuple[str, ...], steps: Steps) -> Steps:
    """The steps, with that hold for those that name none."""
    for step in steps:
        yield replace(step, holds=holds) if step.holds is None else step


class Data(StrEnum):
    """What happens to the data of a resource that is removed.

    Data that is kept is used again if the resource is created again. Data that is put aside is not;
    it waits for the user to look at it or delete it.
    """

    KEEP = "keep"
    ASIDE = "aside"
    DELETE = "delete"


class Provider(Protocol):
    """Checks, creates, changes and removes resources of some kinds."""

    def observe(self, targets: Mapping[str, Resource | Recorded]) -> Mapping[str, Observed]:
        """What exists at each of the addresses; reads only."""

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Steps that create it; `recorded` is an earlier one that is gone or incomplete."""

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Steps that bring the changed keys into effect, with as little disruption as possible."""

    def replace(self, resource: Resource, recorded: Recorded) -> Steps:
        """Steps that remove it, except for its data, and create it again."""

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Steps that remove it, and keep, put aside or delete its data."""
