"""The resource `extensions.<name>`: the extensions that a PostgreSQL's databases should have.

It comes after everything else: their packages must be installed, and some are loaded at the start.
So it also makes the slots of a standalone server, which need a plugin and a restart as well.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial

from pgstead.agent.common.units import some
from pgstead.agent.health.problems import lost_words
from pgstead.agent.patroni.lost_slots import BY_DROP
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import Groups, Previous
from pgstead.clusters.patroni import slots
from pgstead.clusters.postgres import grants
from pgstead.clusters.postgres.content import listed
from pgstead.clusters.postgres.provider import (
    PrimaryProvider,
    Target,
    changing,
    connected,
    is_following,
    targets,
    through_failovers,
)
from pgstead.engine.resource import (
    Attribute,
    Observed,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
    Value,
)
from pgstead.machine import OnChange
from pgstead.membership import Slot
from pgstead.waiting import counting

KIND = "extensions"

# A script has its own schema and those of other extensions in its search path. One that is marked
# `trusted` is written so that it calls nothing of a role's.
_SCRIPTS_AT_RISK = """
select distinct name, rolname
  from pg_available_extensions join pg_available_extension_versions using (name),
       (select pronamespace, proowner from pg_proc
        union select oprnamespace, oprowner from pg_operator) as code (schema, owner)
  join pg_roles on pg_roles.oid = owner
 where name = any(%s) and version = default_version and version is distinct from installed_version
   and not trusted and not rolsuper
   and code.schema in (select extnamespace from pg_extension union select oid from pg_namespace
                        where oid::regnamespace::text = any(%s))
 order by 1, 2
"""


def resource_of(target: Target) -> Resource | None:
    """The resource of one target; None where there is nothing to make."""
    wanted = _wanted(target)
    if not wanted and not _slots(target):
        return None
    attributes = {
        name: Attribute(listed(found), OnChange.RELOAD, f"extensions of database {name}")
        for name, found in wanted.items()
    }
    for slot in _slots(target):
        label = f"database of replication slot {slot.name}"
        attributes[slots.key(slot.name)] = Attribute(slot.database, OnChange.RELOAD, label)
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


def _slots(target: Target) -> list[Slot]:
    """The slots to make; in a cluster Patroni makes them."""
    return [] if target.scope else [one for one in target.access.slots if not one.drop]


def dropped_slots(
    target: Target, there: Collection[str], recorded: Mapping[str, Recorded]
) -> list[str]:
    """The slots that a standalone server has had, and that are not `there` any more.

    They are not created again, since their subscribers would go on without the missing changes.
    """
    record = recorded.get(_address(target))
    had = record.values if record and record.status != "creating" else {}
    return [
        slot.name
        for slot in _slots(target)
        if slot.name not in there and had.get(slots.key(slot.name)) == slot.database
    ]


class ExtensionsProvider(PrimaryProvider):
    """Implements `engine.resource.Provider` for `extensions` resources."""

    def __init__(
        self,
        groups: Groups,
        *,
        recorded: Mapping[str, Recorded],
        previous: Previous,
        warn: Callable[[str], None] = lambda _: None,
    ) -> None:
        super().__init__(map(resource_of, targets(groups).values()), recorded, previous)
        self.warn = warn

    def observe_changed(self, resource: Resource, changed: Collection[str]) -> Observed:
        """Implements `engine.apply.ObservesChanges`: it logs in to the changed databases only."""
        return self._from_primary(resource.address, partial(self._seen, only=changed))

    def _seen(
        self, target: Target, primary: str, only: Collection[str] | None = None
    ) -> Iterable[tuple[str, Value | Unknown]]:
        with connected(target, primary, self.previous) as server:
            databases = server.databases()
            there = {one.name: one.database for one in server.logical_slots()}
        dropped = dropped_slots(target, there, self.recorded)
        for slot in _slots(target):
            if slot.name in dropped:
                self.warn(lost_words(slot.name, BY_DROP))
                there[slot.name] = slot.database  # so that no plan creates it
            yield slots.key(slot.name), there.get(slot.name)
        asked = []
        for name, wanted in _wanted(target).items():
            held = databases.get(name)
            if only is not None and name not in only:
                yield name, Unknown("was not changed")
            elif held is not None and (held.invalid or not held.allows_connections):
                # It cannot be asked until it is repaired, which must not wait for this.
                before = self.recorded.get(_address(target))
                yield name, before.values.get(name) if before else None
            elif held is not None:
                asked.append((name, wanted))
        with counting("the extensions of the databases to be checked", asked) as each:
            for name, wanted in each:
                with connected(target, primary, self.previous, database=name) as server:
                    if (there_now := described(server, wanted)) != listed(wanted):
                        self._warn_of_scripts(server, target, name, wanted)
                    yield name, there_now

    def _warn_of_scripts(
        self, server: PostgresClient, target: Target, database: str, wanted: Iterable[str]
    ) -> None:
        schemas = [name.strip() for name in target.search_path.split(",")]
        if risks := server.rows(_SCRIPTS_AT_RISK, list(wanted), schemas):
            extensions, roles = (some(dict.fromkeys(names)) for names in zip(*risks, strict=True))
            self.warn(
                f"in database {database}, the script of extension {extensions} runs as a superuser"
                f" and may call functions that these roles have in its schema: {roles}"
            )

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Create missing extensions and update old ones, in the databases that changed."""
        target: Target = self.wanted[resource.address].body
        if is_following(target):
            return
        names = [name for name in _wanted(target) if name in changed]
        if names:  # one step for all: each step stores the state, which grows with the databases
            title = f"extensions of database{'s' if names[1:] else ''} {some(names)}"
            extend_all = partial(self._extend, target, set(names))
            yield Step(title, partial(through_failovers, target, extend_all))
        for slot in _slots(target):
            if slots.key(slot.name) in changed:
                yield Step(f"replication slot {slot.name}", partial(self._slot, target, slot))

    def _slot(self, target: Target, slot: Slot) -> None:
        with changing(target, self.previous, slot.database) as server:
            if not any(one.name == slot.name for one in server.logical_slots()):
                server.create_slot(slot.name, slot.plugin)

    def _extend(self, target: Target, names: Collection[str]) -> None:
        granting = grants.Pass(target.access)
        databases = [one for one in target.access.databases if one.name in names]
        with counting("the databases to get their extensions", databases) as each:
            for database in each:
                with changing(target, self.previous, database.name) as server:
                    extend(server, database.extensions, target.search_path)
                    if database.grants:  # default privileges reach extensions too
                        granting.converge_in(server, database)


def described(server: PostgresClient, wanted: Iterable[str]) -> str:
    """Which of the wanted extensions the database has; `server` is connected to it."""
    there = server.extensions()
    found = {name: there[name] for name in wanted if name in there}
    return listed(
        name if version == newest else f"{name} {version} (there is {newest})"
        for name, (version, newest) in found.items()
    )


def extend(server: PostgresClient, wanted: Iterable[str], search_path: str = "public") -> None:
    """Create the wanted extensions in the first schema of the path; update those that are old."""
    there = server.extensions()
    for name in wanted:
        if name not in there:
            with server.searching(search_path):
                server.create_extension(name)
        elif there[name][0] != there[name][1]:
            server.update_extension(name)
