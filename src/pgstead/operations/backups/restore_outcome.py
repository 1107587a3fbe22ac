"""What a restore cannot bring back, and the corrections and checks after recovery."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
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


def losses_ahead(
    session: Session, target: Servers
) -> tuple[tuple[str, ...], tuple[str, ...] | None]:
    """The subscribers' slots, and the unlogged tables with rows (None without a primary)."""
    cluster = _servers(session, target)
    names = {slot.name for slot in cluster.access.slots if not slot.drop}
    if target.scope is not None:
        names |= lost_slots.listed(patroni_view.config(target.scope) or {}).keys()
    primary = postgres.find_primary(cluster)
    with suppress(ClientError):
        if primary is not None:
            with _connected(session, target, primary) as server:
                names |= {slot.name for slot in slots.of_subscribers(server)}
            return tuple(sorted(names)), tuple(
                _unlogged_tables(session, target, primary, empty=False)
            )
    return tuple(sorted(names)), None


def _unlogged_tables(
    session: Session, target: Servers, machine: str, *, empty: bool
) -> Iterator[str]:
    """The unlogged tables with rows; all of them with `empty`, or if one is locked."""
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


def give_up_slots(
    client: EtcdClient,
    prefix: str,
    planned: Restoring,
    declared: Mapping[str, object] | None = None,
) -> None:
    """Keep Patroni from recreating the subscribers' slots, at a later position, when it starts.

    A copy beside the original has no subscribers, and gets new slots. `declared` are the slots of a
    cluster that was closed, and so does not list them yet.
    """
    key = f"{prefix}config"
    for entry in client.range(key):
        if entry.key == key:
            config = stored = json.loads(entry.value)
            if declared:
                config = {**config, "slots": declared}
            if planned.origin is None:
                changed = lost_slots.given_up(config, planned.slots, lost_slots.BY_RESTORE)
            else:
                changed = lost_slots.unguarded(config, lost_slots.listed(config))
            if changed != stored:
                client.put(key, json.dumps(changed))


def record_spared(session: Session, target: Servers, planned: Restoring) -> None:
    """Keep `up` from removing what the restore has brought back."""
    access = spared.accesses(session.blueprint.machines)[target.name]
    with _connected(session, target, postgres.wait_primary(_servers(session, target))) as server:
        valid = [name for name, database in server.databases().items() if not database.invalid]
        kept = Spared.of(access, server.roles(), valid)
    if target.scope is None and planned.origin is None:
        lost = {*planned.slots, *(slot.name for slot in access.slots if not slot.drop)}
        kept = replace(kept, slots=tuple(sorted(lost)))
    session.journal.spare({**session.journal.spared, target.name: kept})


def converge_content(
    session: Session, target: Servers, planned: Restoring, notes: list[str]
) -> None:
    """Set roles, databases and grants as the stack file says, but drop nothing. Adds to `notes`."""
    access = spared.accesses(session.blueprint.machines)[target.name]
    declared = [slot for slot in access.slots if not slot.drop]
    kept = session.journal.spared.get(target.name, Spared())
    primary = postgres.wait_primary(_servers(session, target))
    with _connected(session, target, primary) as server:
        databases = server.databases()
        notes += kept.warnings()
        try:
            granting = grants.Pass(kept.applied(access))
            converge(server, granting.access)
            for database in access.databases:
                if database.grants is not None and not database.drop:
                    with _connected(session, target, primary, database.name) as inside:
                        granting.converge_in(inside, database)
        except (ClientError, NotReady) as error:  # the data is restored, so the restore must end
            notes.append(f"not all roles and databases are as the stack file says: {error.message}")
        notes += (
            f"database {name} did not exist at {planned.goal}: it is new, and empty"
            for name in sorted(server.databases().keys() - databases.keys())
        )
    if planned.origin is not None and declared:
        _create_slots(session, target, primary)


def _create_slots(session: Session, target: Servers, primary: str) -> None:
    if target.scope is not None:
        slots.wait_made(target.scope, slots.COPY_SECONDS)
        for step in slots.guard(target.scope):
            step.run()
        return
    for slot in _servers(session, target).access.slots:
        if not slot.drop:  # if that fails, `plan` shows the slot
            with (
                suppress(ClientError),
                _connected(session, target, primary, slot.database) as server,
            ):
                server.create_slot(slot.name, slot.plugin)


def outcome(session: Session, target: Servers, planned: Restoring, notes: list[str]) -> Outcome:
    """Ask the restored server what it lacks."""
    primary = postgres.wait_primary(_servers(session, target))
    with _connected(session, target, primary) as server:
        invalid = sorted(name for name, database in server.databases().items() if database.invalid)
    unlogged = planned.unlogged
    if unlogged is None:
        unlogged = tuple(_unlogged_tables(session, target, primary, empty=True))
    if target.scope is None:
        lost = session.journal.spared.get(target.name, Spared()).slots
    else:
        lost = tuple(lost_slots.noted(patroni_view.config(target.scope) or {}))
    return Outcome(tuple(sorted(lost)), unlogged, tuple(invalid), (*planned.notes, *notes))


def review(session: Session) -> None:
    """After `up`: forget what the stack file no longer removes, and recreated or dropped slots."""
    accesses = spared.accesses(session.blueprint.machines)
    left = {}
    for name, kept in session.journal.spared.items():
        if name in accesses:
            done = {slot.name for slot in accesses[name].slots if slot.drop}
            if kept.slots:
                with suppress(ClientError), _connected(session, Servers(name, ()), name) as server:
                    done |= {slot.name for slot in server.logical_slots()}
            lost = tuple(slot for slot in kept.slots if slot not in done)
            left[name] = replace(kept.still_removed(accesses[name]), slots=lost)
    session.journal.spare(left)


def _servers(session: Session, target: Servers) -> postgres.Target:
    return postgres.targets(session.groups)[f"postgres.{target.name}"]


def _connected(
    session: Session, target: Servers, machine: str, database: str = "postgres"
) -> AbstractContextManager[PostgresClient]:
    cluster, previous = _servers(session, target), session.materials.server_passwords
    return postgres.connected(
        cluster, machine, previous, postgres.CHANGE_SECONDS, database=database
    )
