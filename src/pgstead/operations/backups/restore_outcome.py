"""What a restore cannot bring back, and what is put right and checked once the data is there."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from pgstead.agent.patroni import lost_slots
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.patroni import slots
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres import grants, spared
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.postgres.content import converge
from pgstead.clusters.postgres.spared import Spared
from pgstead.clusters.servers import Servers
from pgstead.errors import ClientError, NotReady
from pgstead.operations.session import Session

if TYPE_CHECKING:
    from pgstead.operations.backups.restore_plan import Restoring

_UNLOGGED = (
    "SELECT format('%%I.%%s', current_database(), oid::regclass) FROM pg_class"
    " WHERE CASE WHEN relkind <> 'r' OR relpersistence <> 'u' THEN false WHEN %s THEN true ELSE"
    " query_to_xml(format('SELECT 1 FROM ONLY %%s LIMIT 1', oid::regclass), false, true, '')::text"
    " <> '' END ORDER BY 1"
)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a restored server lacks; the fields are those of `restore.Restored`."""

    lost_slots: tuple[str, ...]
    unlogged: tuple[str, ...]
    invalid: tuple[str, ...]
    notes: tuple[str, ...]


def survey(session: Session, target: Servers) -> tuple[tuple[str, ...], tuple[str, ...] | None]:
    """The subscribers' slots, and the unlogged tables with rows; None if no server tells these."""
    found = _servers(session, target)
    names = {one.name for one in found.access.slots if not one.drop}
    if target.scope is not None:
        names |= lost_slots.listed(patroni_view.config(target.scope) or {}).keys()
    primary = postgres.find_primary(found)
    with suppress(ClientError):
        if primary is not None:
            with _connected(session, target, primary) as server:
                names |= {one.name for one in slots.of_subscribers(server)}
            return tuple(sorted(names)), tuple(_unlogged(session, target, primary, empty=False))
    return tuple(sorted(names)), None


def _unlogged(session: Session, target: Servers, machine: str, *, empty: bool) -> Iterator[str]:
    """Unlogged tables with rows, or also `empty` ones; so also where one is locked."""
    with _connected(session, target, machine) as server:
        databases = server.databases()
    for name, database in sorted(databases.items()):
        if database.allows_connections and not database.invalid:
            with _connected(session, target, machine, name) as server:
                server.rows("SET lock_timeout = '1s'")
                try:
                    rows = server.rows(_UNLOGGED, empty)
                except ClientError:
                    rows = server.rows(_UNLOGGED, True)
            yield from (table for (table,) in rows)


def give_up_slots(client: EtcdClient, prefix: str, planned: Restoring) -> None:
    """Keep Patroni from recreating the subscribers' slots, at a later position, when it starts.

    A copy beside the original has no subscribers, and gets new slots.
    """
    key = f"{prefix}config"
    for one in client.range(key):
        if one.key == key:
            config = json.loads(one.value)
            if planned.origin is None:
                changed = lost_slots.given_up(config, planned.slots, lost_slots.BY_RESTORE)
            else:
                changed = lost_slots.unguarded(config, lost_slots.listed(config))
            if changed != config:
                client.put(key, json.dumps(changed))


def settle(session: Session, target: Servers, planned: Restoring, notes: list[str]) -> None:
    """Set roles, databases and grants as the stack file says, but drop nothing. Adds to `notes`."""
    access = spared.accesses(session.blueprint.machines)[target.name]
    declared = [one for one in access.slots if not one.drop]
    primary = postgres.wait_primary(_servers(session, target))
    with _connected(session, target, primary) as server:
        databases = server.databases()
        valid = [name for name, one in databases.items() if not one.invalid]
        kept = Spared.of(access, server.roles(), valid)
        if target.scope is None and planned.origin is None:
            lost = {*planned.slots, *(one.name for one in declared)}
            kept = replace(kept, slots=tuple(sorted(lost)))
        session.journal.spare({**session.journal.spared, target.name: kept})
        notes += kept.warnings()
        try:
            converge(server, kept.applied(access))
            for one in access.databases:
                if one.grants is not None and not one.drop:
                    with _connected(session, target, primary, one.name) as inside:
                        grants.converge_in(inside, kept.applied(access), one)
        except (
            ClientError,
            NotReady,
        ) as error:  # the data is there, and the restore must be able to end
            notes.append(f"not all roles and databases are as the stack file says: {error.message}")
        notes += (
            f"database {name} did not exist at {planned.goal}: it is new, and empty"
            for name in sorted(server.databases().keys() - databases.keys())
        )
    if planned.origin is not None and declared:
        _new_slots(session, target, primary)


def _new_slots(session: Session, target: Servers, primary: str) -> None:
    if target.scope is not None:
        slots.wait_made(target.scope, slots.COPY_SECONDS)
        for step in slots.guard(target.scope):
            step.run()
        return
    for slot in _servers(session, target).access.slots:
        if not slot.drop:  # if that fails, `plan` shows the slot
            with suppress(ClientError), _connected(session, target, primary, slot.database) as one:
                one.create_slot(slot.name, slot.plugin)


def outcome(session: Session, target: Servers, planned: Restoring, notes: list[str]) -> Outcome:
    """Ask the restored server what it lacks."""
    primary = postgres.wait_primary(_servers(session, target))
    with _connected(session, target, primary) as server:
        invalid = sorted(name for name, one in server.databases().items() if one.invalid)
    unlogged = planned.unlogged
    if unlogged is None:
        unlogged = tuple(_unlogged(session, target, primary, empty=True))
    if target.scope is None:
        lost = session.journal.spared.get(target.name, Spared()).slots
    else:
        lost = tuple(lost_slots.noted(patroni_view.config(target.scope) or {}))
    return Outcome(tuple(sorted(lost)), unlogged, tuple(invalid), (*planned.notes, *notes))


def review(session: Session) -> None:
    """After `up`: forget what the stack file no longer removes, and slots that were seen to."""
    accesses = spared.accesses(session.blueprint.machines)
    left = {}
    for name, one in session.journal.spared.items():
        if name in accesses:
            done = {slot.name for slot in accesses[name].slots if slot.drop}
            if one.slots:
                with suppress(ClientError), _connected(session, Servers(name, ()), name) as server:
                    done |= {slot.name for slot in server.logical_slots()}
            lost = tuple(slot for slot in one.slots if slot not in done)
            left[name] = replace(one.still_removed(accesses[name]), slots=lost)
    session.journal.spare(left)


def _servers(session: Session, target: Servers) -> postgres.Target:
    groups = session.groups
    return postgres.targets(groups)[f"postgres.{target.name}"]


def _connected(
    session: Session, target: Servers, machine: str, database: str = "postgres"
) -> AbstractContextManager[PostgresClient]:
    found, previous = _servers(session, target), session.materials.server_passwords
    return postgres.connected(found, machine, previous, postgres.CHANGE_SECONDS, database=database)
