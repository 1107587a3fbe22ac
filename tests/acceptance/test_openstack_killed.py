"""Each service of the cloud is killed at each change that an `up` asks it for, and `up` run again.

What the next run finds is what the last change left: it is the same whether a process died right
after that change or right before the next one. So each change is once the last that was made,
and each service that is asked for changes dies once before it did anything at all.

What a service had only begun when it died, it has forgotten. The clock of the next run is ahead
then, so that nobody has to wait until the time for it is up.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from itertools import cycle
from typing import Any
from unittest import mock

import pytest

from pgstead.engine.plan import Action
from pgstead.errors import PgsteadError
from pgstead.machine import Disk, Machine
from pgstead.platforms.openstack import deadlines
from pgstead.waiting import wait
from support.machines import machine
from support.openstack.faults import CHANGES, CLIENTS, Fault, Request
from support.openstack.lab import Lab
from support.openstack.services import SERVICES
from support.openstack.stack import CloudProject, CloudStack, cloud_in, here

pytest.importorskip("openstack")
pytestmark = [pytest.mark.real, pytest.mark.exhaustive]

AN_HOUR = timedelta(hours=1)
"""More than the cloud may take for a volume or a server."""

DEATH_SECONDS = 60.0
SERVICES_THEMSELVES = f"^(?!.*{CLIENTS})"
"""As `Fault.agent`: one service that asks another."""


@dataclass(frozen=True)
class Refusal:
    """How a change is refused, what is said then, and how often it is asked for in one run."""

    answer: dict[str, Any]
    told: str
    tries: int


REFUSALS = (
    Refusal({"status": 429, "headers": {"Retry-After": "0"}}, "accepts no more requests", 5),
    Refusal({"status": 503}, "the cloud failed", 1),
)

WHOLE = {"servers": 1, "ports": 1, "volumes": 2, "security groups": 1, "server groups": 1}


@dataclass(frozen=True)
class Death:
    """Which service dies at which request; after it has done what was asked, or before.

    If it `forgets`, it would have worked on after its answer.
    """

    service: str
    method: str
    path: str
    late: bool = True
    agent: str = CLIENTS
    forgets: bool = False
    skip: int = 0

    def is_at(self, request: Request) -> bool:
        """Whether it is that request that it dies at."""
        told = ((self.method, request.method), (f"{self.path}$", request.path))
        mine = self.service == request.service and re.search(self.agent, request.agent)
        return bool(mine) and all(re.search(pattern, text) for pattern, text in told)

    @property
    def fault(self) -> Fault:
        asked = Fault(method=self.method, path=f"{self.path}$", agent=self.agent)
        return replace(asked, late=self.late, skip=self.skip, die=True)


MADE = (
    Death("neutron", "POST", "/security-groups"),
    Death("neutron", "POST", "/security-group-rules"),
    Death("cinder", "POST", "/volumes", forgets=True),  # the system's
    Death("cinder", "POST", "/volumes", skip=1, forgets=True),  # the data's, after another of those
    Death("neutron", "POST", "/ports"),
    Death("nova", "POST", "/os-server-groups"),
    Death("nova", "POST", "/servers", forgets=True),
    Death("cinder", "POST", "/volumes/[^/]+/metadata"),
    Death("nova", "POST", "/servers/[^/]+/metadata"),
)
"""All changes that an `up` of one machine asks for, in their order."""

AMONG_THEMSELVES = (
    Death("glance", "GET", "/images/[^/]+", agent=SERVICES_THEMSELVES),
    Death("placement", "PUT", "/allocations/[^/]+", agent=SERVICES_THEMSELVES),
    Death("cinder", "POST", "/attachments", agent=SERVICES_THEMSELVES),
    Death("cinder", "PUT", "/attachments/[^/]+", agent=SERVICES_THEMSELVES),
    Death("cinder", "POST", "/attachments/[^/]+/action", agent=SERVICES_THEMSELVES),
    Death("neutron", "PUT", "/ports/[^/]+", agent=SERVICES_THEMSELVES),
)
"""All changes that services ask each other for, while they do what `up` asked for; and what they
need of glance, where nothing is changed."""

REMOVED = (
    Death("nova", "DELETE", "/servers/[^/]+"),
    Death("neutron", "DELETE", "/ports/[^/]+"),
    Death("cinder", "DELETE", "/volumes/[^/]+", late=False),  # nobody but it ends what it began
    Death("neutron", "DELETE", "/security-group-rules/[^/]+"),
    Death("neutron", "DELETE", "/security-groups/[^/]+"),
    Death("nova", "DELETE", "/os-server-groups/[^/]+"),
)
"""All that a `destroy` of one machine asks for, in its order."""

TOKEN = Death("keystone", "POST", "/auth/tokens")


@pytest.fixture
def cloud(openstack_lab: Lab) -> Iterator[CloudProject]:
    with cloud_in(openstack_lab) as made:
        yield made
        for service in dead_ones(openstack_lab):  # the test failed, and others go on with the lab
            openstack_lab.start(service)


def wanted() -> Machine:
    """A machine with a port, a data volume and, by the stack's settings, one that it boots from."""
    made = here(machine(), 11)
    return replace(made, guest=replace(made.guest, os_disk=Disk("os")))


def deaths() -> Iterator[Death]:
    """After each change, and for each service right before its first one too."""
    yield TOKEN
    known = set()
    for death in MADE:
        if death.service not in known:
            yield replace(death, late=False, forgets=False)
        known.add(death.service)
        yield death


def die(cloud: CloudProject, work: Callable[[], object], death: Death) -> None:
    """Work in which the service dies; it is started again, and remembers what it did."""
    with cloud.lab.failing(death.service, death.fault):
        with pytest.raises(PgsteadError) as told:
            work()
        dead = wait(lambda: dead_ones(cloud.lab) or None, deadline=DEATH_SECONDS, what=f"{death}")
    assert dead == [death.service], told.value
    assert told.value.hint, told.value
    cloud.lab.start(death.service)


def die_at_each(cloud: CloudProject, stack: CloudStack, deaths: Iterable[Death]) -> None:
    """One `up` after the other, each with a death, and one that ends well."""
    forgotten = False
    for death in deaths:
        with later() if forgotten else nullcontext():
            die(cloud, partial(stack.up, wanted()), death)
        forgotten = death.forgets
    stack.up(wanted())
    assert_whole(cloud, stack)


@contextmanager
def later() -> Iterator[None]:
    """An hour later."""
    with mock.patch.object(deadlines, "now", return_value=deadlines.now() + AN_HOUR):
        yield


def dead_ones(lab: Lab) -> list[str]:
    return [one for one in SERVICES if not lab.is_up(one)]


def assert_whole(cloud: CloudProject, stack: CloudStack) -> None:
    """It is there once, with all that it has, and runs; there is nothing else."""
    assert stack.plan(wanted()).action is Action.NONE
    assert cloud.count() == WHOLE
    (guest,) = cloud.lab.guests.values()
    assert (guest.is_on, len(guest.ports), len(guest.volumes)) == (True, 1, 2)


def undo(cloud: CloudProject, stack: CloudStack) -> None:
    stack.destroy()
    assert cloud.count() == {}


def test_killed_at_every_change(cloud: CloudProject) -> None:
    stack = cloud.stack(boot_from_volume=True)
    die_at_each(cloud, stack, deaths())
    undo(cloud, stack)


def test_killed_while_services_ask_each_other(cloud: CloudProject) -> None:
    stack = cloud.stack(boot_from_volume=True)
    die_at_each(cloud, stack, AMONG_THEMSELVES)
    undo(cloud, stack)


def test_killed_while_all_is_removed(cloud: CloudProject) -> None:
    stack = cloud.stack(boot_from_volume=True)
    stack.up(wanted())
    for death in REMOVED:
        die(cloud, stack.destroy, death)
    undo(cloud, stack)


def test_refused_at_every_change(cloud: CloudProject) -> None:
    stack = cloud.stack(boot_from_volume=True)
    with cloud.lab.watching() as asked:
        for change, refusal in zip(MADE, cycle(REFUSALS), strict=False):
            refuse(cloud, stack, change, refusal)
        stack.up(wanted())
    assert_whole(cloud, stack)
    assert_all(one for one in asked if one.status != "failed")
    undo(cloud, stack)


def refuse(cloud: CloudProject, stack: CloudStack, change: Death, refusal: Refusal) -> None:
    """An `up` that is refused one change."""
    fault = replace(change.fault, die=False, late=False, **refusal.answer)
    with (
        cloud.lab.watching() as asked,
        cloud.lab.failing(change.service, fault),
        pytest.raises(PgsteadError, match=refusal.told) as told,
    ):
        stack.up(wanted())
    assert "run the same command again" in str(told.value.hint)
    assert len([one for one in asked if one.status == "failed"]) == refusal.tries


def assert_all(asked: Iterable[Request]) -> None:
    """What is listed here is all that an `up` asks a cloud to change; and it takes place."""
    changes = [one for one in asked if re.search(CHANGES, one.method)]
    ours = [one for one in changes if one.is_from_client and one.service != TOKEN.service]
    assert [one for one in ours if not any(each.is_at(one) for each in MADE)] == []
    listed = [each for each in (*MADE, *AMONG_THEMSELVES) if re.search(CHANGES, each.method)]
    assert [each for each in listed if not any(each.is_at(one) for one in changes)] == []
