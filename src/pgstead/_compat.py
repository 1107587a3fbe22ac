"""Functions of earlier releases that have no successor with the same arguments.

Programs reach them by their old names, through `_moved.py`. pgstead itself uses none of them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Self, TypeVar, cast

from pydantic import AfterValidator

from pgstead.agent.backups.server import Failure
from pgstead.agent.health.facts import Facts, MachineFacts
from pgstead.agent.health.finding import PROBLEM, Finding, as_finding
from pgstead.agent.health.rules import findings
from pgstead.agent.health.verdicts import STOPPED
from pgstead.clusters import plan_checks
from pgstead.clusters.backups import calls, catalog
from pgstead.clusters.condition import Condition
from pgstead.clusters.postgres.checks import Answers
from pgstead.clusters.servers import StackView
from pgstead.errors import StateError
from pgstead.modules.backups.pgbackrest import access
from pgstead.operations.common.results import MemberStatus
from pgstead.operations.status.facts import with_insides
from pgstead.operations.status.members import NO_DISK
from pgstead.sentinel import service
from pgstead.spec import cluster as clusters
from pgstead.spec import models
from pgstead.spec.backup import S3, Repository, limits_by_repository
from pgstead.spec.expansion import port_conflicts
from pgstead.spec.parameters.known import FIXED
from pgstead.spec.stack import Stack
from pgstead.timings.table import seconds

if TYPE_CHECKING:
    from pgstead.clusters.servers import StackView
    from pgstead.engine.plan import Plan
    from pgstead.engine.resource import Provider
    from pgstead.machine import Machine
    from pgstead.operations.session import Session
    from pgstead.platforms.base import Platform
    from pgstead.timings.settings import Settings

M = TypeVar("M")
R = TypeVar("R")
T = TypeVar("T")

PRIMARY_PORT = 5432

FILLING = "filling.json"
WHOLE = frozenset({"drill", "restore", "etcd restore"})
ANYWHERE = frozenset({"state export", "state moved", "state new"})

MANAGED = {name: f"is {one.owner}'s: {one.why}" for name, one in FIXED.items()}
"""The PostgreSQL parameters that a cluster refuses, each with the reason."""


class _OfFindings(type):
    def __instancecheck__(cls, value: object) -> bool:
        return isinstance(value, Finding)


class Problem(Finding, metaclass=_OfFindings):
    """A `Finding` under the former names of its arguments. Every finding is an instance of it."""

    __slots__ = ()

    def __new__(cls, words: str, about: str) -> Self:
        return cast("Self", super().__new__(cls, words, about))


def check_renewed(session: Session, plan: Plan, recreate: Collection[str]) -> None:
    del recreate
    plan_checks.check_renewed(session.live_groups, plan)


def providers(session: Session) -> Mapping[str, Provider]:
    return session.providers


def new_platform(session: Session) -> Platform:
    return session.new_platform()


def standing_still(session: Session, command: str) -> AbstractContextManager[None]:
    return session.holds.sentinels(command)


def sentinel_machines(session: Session) -> tuple[Machine, ...]:
    """The machines that run the stack's sentinels; only the local platform has them."""
    added = session.machines[len(session.blueprint.machines) :]
    return tuple(one for one in added if one.name.startswith(service.NAME))


def settings_of(cluster: clusters.Cluster) -> Settings:
    return cluster.timing_settings


def refusals(cluster: clusters.Cluster) -> Iterator[clusters.Finding]:
    """The reasons why a cluster is impossible or unsafe, including ports that are used twice."""
    yield from clusters.refusals(cluster)
    for path, reason in port_conflicts(cluster.load_balancer, shares_host=False):
        yield ("load_balancer", *path), reason


def has_reference(text: str) -> bool:
    return "${" in text


def milliseconds(duration: str) -> float:
    """A duration with its unit as a number. Raises `ValueError` for any other text."""
    return round(seconds(models.duration(duration)) * 1000, 3)


def _identifier(value: str) -> str:
    if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", value) and "${" not in value:
        raise ValueError("must be at most 63 lower-case letters, digits and underscores")
    return value


Identifier = Annotated[models.Text, AfterValidator(_identifier)]
"""A PostgreSQL name that needs no quotes."""


def fetch_state(stack: Stack, place: str, target: Path) -> Path | None:
    """Copy the stored state of the newest cluster in a repository; gives its folder, if in one."""
    from pgstead.agent.backups.stack_folder import survey_folders  # noqa: PLC0415
    from pgstead.operations.backups import inventory, places  # noqa: PLC0415

    repository = stack.backup.repository if stack.backup else None
    own = [places.Place(f"{repository.path}/own", access(repository))] if repository else []
    top = inventory.named_place(place, own)
    try:
        with places.opened_here(top) as storage:
            found = [
                one for one in survey_folders(storage, top.folder, stack.name) if one["states"]
            ]
    except Failure as error:
        raise StateError(error.message) from None
    if not found:
        raise StateError(f"no state of a stack called {stack.name} is stored in {place}")
    newest = max(found, key=lambda one: max((c["system"] for c in one["clusters"]), default=""))
    target.write_text(newest["states"][0], encoding="utf-8")
    return Path(newest["folder"]) if top.kind == "folder" else None


def reading(s3: S3, folder: Path) -> str:
    """A configuration of pgBackRest for this computer, to read a bucket without a passphrase."""
    options = access(Repository(s3=s3)) | {"path": s3.prefix}
    if s3.ca_certificate:
        (folder / "ca.crt").write_text(s3.ca_certificate, encoding="utf-8")
        options["storage-ca-file"] = str(folder / "ca.crt")
    lines = (f"repo1-{key}={value}" for key, value in options.items())
    return "\n".join(("[global]", *lines, "allow-root=y", "log-level-file=off", ""))


def call_backups(session: StackView, machine: str, *words: str, seconds: float = 120.0) -> str:
    """Run a verb of a machine's backup program, and give its answer as JSON."""
    verb, *more = words
    request = {"kind": more[0]} if verb == "backup" else {}
    return json.dumps(calls.ask(session, machine, verb, timeout=seconds, server=None, **request))


NO_QUORUM = "etcd has no quorum, so there is no failover"


def alike(
    members: Iterable[MemberStatus], troubles: Callable[[MemberStatus, Condition], Iterable[str]]
) -> Iterable[Finding]:
    """The findings about disks, memory and servers; only once for machines that share a disk."""
    affected: dict[Finding, list[str]] = {}
    for member in members:
        if member.condition and member.state not in (STOPPED, NO_DISK):
            for trouble in troubles(member, member.condition):
                affected.setdefault(as_finding(trouble), []).append(member.machine)
    return (trouble.on(*machines) for trouble, machines in affected.items())


def checked(members: Iterable[MemberStatus], answers: Answers, file: Path) -> list[Finding]:
    """The problems and notices of the servers that gave these `answers`, and of the poolers."""
    members = tuple(members)
    machines = tuple(MachineFacts(member.machine) for member in members)
    return findings(with_insides(Facts(machines, file=str(file)), members, answers))


def backups_condition(session: StackView) -> tuple[tuple[str, ...], tuple[Finding, ...]]:
    """How the backups are, a sentence for each target and repository, and what is wrong."""
    sentences, backups, of_etcd = catalog.read_condition(session)
    judged = findings(Facts(backups=backups), limits_by_repository(session.stack.backup))
    return sentences, (*(finding for finding in judged if finding.severity is PROBLEM), *of_etcd)
