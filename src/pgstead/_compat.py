"""Functions of earlier releases that have no successor with the same arguments.

Programs reach them by their old names, through `_moved.py`. pgstead itself uses none of them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Annotated

from pydantic import AfterValidator

from pgstead.sentinel import service
from pgstead.spec import cluster as clusters
from pgstead.spec import models
from pgstead.spec.expansion import port_conflicts
from pgstead.spec.parameters.known import FIXED
from pgstead.timings.table import seconds

if TYPE_CHECKING:
    from pgstead.engine.resource import Provider
    from pgstead.machine import Machine
    from pgstead.operations.session import Session
    from pgstead.platforms.base import Platform
    from pgstead.timings.settings import Settings

PRIMARY_PORT = 5432

MANAGED = {name: f"is {one.owner}'s: {one.why}" for name, one in FIXED.items()}
"""The PostgreSQL parameters that a cluster refuses, each with the reason."""


def providers(session: Session) -> Mapping[str, Provider]:
    return session.providers


def new_platform(session: Session) -> Platform:
    return session.new_platform()


def standing_still(session: Session, command: str) -> AbstractContextManager[None]:
    return session.sentinels_held(command)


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
