"""The resource `extensions.<name>`: the extensions that a PostgreSQL's databases should have.

It comes after everything else: their packages must be installed, and some are loaded at the start.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import partial

from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.etcd_view import Previous
from pgstead.clusters.groups import Groups
from pgstead.clusters.postgres import Target, changing, connected, find_primary, targets
from pgstead.clusters.postgres_content import listed
from pgstead.clusters.provider import ClusterProvider
from pgstead.engine.resource import (
    Attribute,
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
    Value,
)
from pgstead.errors import ClientError
from pgstead.machine import OnChange

KIND = "extensions"


def resource_of(target: Target) -> Resource | None:
    """The resource of one target; None where no database should have an extension."""
    wanted = _wanted(target)
    if not wanted:
        return None
    attributes = {
        name: Attribute(listed(found), OnChange.RELOAD, f"extensions of database {name}")
        for name, found in wanted.items()
    }
    cluster = () if target.scope is None else (target.scope.address,)
    machines = (f"machine.{name}" for name in target.servers)
    after = (target.address, *cluster, *machines)
    return Resource(_address(target), KIND, attributes, after, body=target)


def _address(target: Target) -> str:
    return f"{KIND}.{target.address.partition('.')[2]}"


def _wanted(target: Target) -> dict[str, tuple[str, ...]]:
    """The wanted extensions by database."""
    found = target.access.databases
    return {one.name: one.extensions for one in found if one.extensions and not one.drop}


class ExtensionsProvider(ClusterProvider):
    """Implements `engine.resource.Provider` for `extensions` resources."""

    def __init__(
        self, groups: Groups, *, recorded: Mapping[str, Recorded], previous: Previous
    ) -> None:
        super().__init__(recorded)
        self.targets = {_address(one): one for one in targets(groups).values()}
        self.previous = previous

    def _observe(self, address: str) -> Observed:
        target = self.targets.get(address)
        if target is None or not _wanted(target):
            return None  # those that left the stack file stay in their databases
        made = self._was_made(target.address)
        primary = find_primary(target)
        if primary is None:
            return Unknown(f"{target.address} has no primary that answers") if made else None
        try:
            return Present(dict(self._seen(target, primary)))
        except ClientError as error:  # its database may still be missing
            return Unknown(error.message) if self._was_made(address) else None

    def _seen(self, target: Target, primary: str) -> Iterable[tuple[str, Value]]:
        for name, wanted in _wanted(target).items():
            with connected(target, primary, self.previous, database=name) as server:
                yield name, described(server, wanted)

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Create what is missing, and update what is old."""
        del recorded
        yield from self.update(resource, dict.fromkeys(resource.attributes, OnChange.RELOAD))

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """The same for some databases."""
        target = self.targets[resource.address]
        for name, wanted in _wanted(target).items():
            if name in changed:
                yield Step(
                    f"extensions of database {name}", partial(self._in, target, name, wanted)
                )

    def _in(self, target: Target, database: str, wanted: Collection[str]) -> None:
        with changing(target, self.previous, database) as server:
            extend(server, wanted)


def described(server: PostgresClient, wanted: Iterable[str]) -> str:
    """Which of the wanted extensions the database has; `server` is connected to it."""
    there = server.extensions()
    found = {name: there[name] for name in wanted if name in there}
    return listed(
        name if version == newest else f"{name} {version} (there is {newest})"
        for name, (version, newest) in found.items()
    )


def extend(server: PostgresClient, wanted: Iterable[str]) -> None:
    """Create the wanted extensions in the database, and update those that are old."""
    there = server.extensions()
    for name in wanted:
        if name not in there:
            server.create_extension(name)
        elif there[name][0] != there[name][1]:
            server.update_extension(name)
