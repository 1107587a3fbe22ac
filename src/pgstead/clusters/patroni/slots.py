"""Subscribers' replication slots: find them, keep them when the primary changes, drop them by name.

Patroni drops a slot that is not in its `slots`, copies those that are to the standbys, and makes
them again if they are dropped. PostgreSQL 17 can copy failover slots by itself, but then copies all
of them; `agent/patroni/subscribers.py` says why Patroni does it otherwise. A slot that is made
again skips changes without an error: `agent/patroni/lost_slots.py` says how that is prevented.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from pgstead.agent.common.units import format_size
from pgstead.agent.failover.cluster import switch_text
from pgstead.agent.health.problems import copied_table, how_to_drop, is_subscribers
from pgstead.agent.patroni import lost_slots
from pgstead.clients.postgres import LogicalSlot, PostgresClient, connect_with_any
from pgstead.clusters.groups import PatroniScope, patch_config
from pgstead.clusters.logins import superuser_login
from pgstead.clusters.patroni import settings
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres.content import DROPPED, password_key
from pgstead.engine.resource import Attribute, Step, Steps
from pgstead.errors import ClientError, NotReady
from pgstead.machine import OnChange
from pgstead.membership import SITE_SLOT, PatroniMember, PostgresAccess
from pgstead.parallel import together
from pgstead.spec.parameters import values
from pgstead.waiting import wait

KEPT_WAL = "max_slot_wal_keep_size"
REFUSED = "slots_in_the_way"
"""Observed only where the stack file cannot be applied to the slots that exist; it says why."""
BEYOND_LIMIT = "slots_beyond_the_limit"
"""Observed only where a lower `KEPT_WAL` would invalidate slots; it says which."""

UNGUARDED = "unguarded_slots"
"""Observed only where Patroni would still recreate a slot that is lost."""

SYNCING = {"sync_replication_slots": "on", "hot_standby_feedback": "on"}
"""What standbys need to copy failover slots."""

COPY_SECONDS = 150.0
"""PostgreSQL starts its worker for failover slots once a minute, which may then sleep for 30 s."""


def key(name: str) -> str:
    """The attribute of a slot."""
    return f"slot:{name}"


def to_drop(access: PostgresAccess) -> dict[str, Attribute]:
    """The attributes of the slots that must not be there."""
    return {
        key(slot.name): Attribute(DROPPED, OnChange.RELOAD, f"replication slot {slot.name}")
        for slot in access.slots
        if slot.drop
    }


def dropped(access: PostgresAccess, exists: Callable[[str], bool]) -> Iterator[tuple[str, str]]:
    """The values of `to_drop`."""
    for slot in access.slots:
        if slot.drop:
            yield key(slot.name), "there" if exists(slot.name) else DROPPED


def of_subscribers(server: PostgresClient) -> tuple[LogicalSlot, ...]:
    """The logical slots that a server has for subscribers."""
    return tuple(slot for slot in server.logical_slots() if is_subscribers(slot.name))


def refusals(
    there: Sequence[LogicalSlot], access: PostgresAccess, *, logical: bool
) -> Iterator[str]:
    """Why the stack file cannot be applied to these slots; `logical` is its `wal_level`."""
    declared = {one.name: one for one in access.slots}
    for slot in there:
        wanted = declared.get(slot.name)
        what = f"replication slot {slot.name}"
        if wanted and wanted.drop:
            if slot.active:
                yield f"{what} cannot be dropped while its subscriber is connected"
        elif not logical:
            yield f"{what} needs wal_level logical, or PostgreSQL does not start again"
        elif wanted and (wanted.database, wanted.plugin) != (slot.database, slot.plugin):
            yield f"{what} cannot change its database ({slot.database}) or plugin ({slot.plugin})"


def beyond_limit(
    there: Sequence[LogicalSlot], access: PostgresAccess, has: object, wanted: object
) -> Iterator[str]:
    """The slots that would be lost if `KEPT_WAL` went down from what a server `has`."""
    before, after = (values.integer(str(one), "MB") for one in (has, wanted))
    if before is None or after is None or after < 0 or 0 <= before <= after:
        return
    going = {one.name for one in access.slots if one.drop}
    for slot in there:
        if slot.retained >> 20 > after and not slot.lost and slot.name not in going:
            yield (
                f"replication slot {slot.name} needs {format_size(slot.retained)} of WAL, and would"
                f" be lost with {KEPT_WAL} {wanted}"
            )


def notes(
    there: Sequence[LogicalSlot], access: PostgresAccess, databases: Collection[str]
) -> Iterator[str]:
    """Slots that may have been forgotten: neither in the stack file nor in use.

    Also those of the stack file whose database is neither among `databases` nor to be made.
    """
    known = {*databases, *(one.name for one in access.databases)}
    for one in access.slots:
        if not one.drop and one.database not in known:
            yield f"cannot make replication slot {one.name}: there is no database {one.database}"
    declared = {one.name for one in access.slots}
    for slot in there:
        if slot.name not in declared and not slot.active:
            yield (
                f"keeps WAL for replication slot {slot.name} of database {slot.database}, which"
                f" is inactive; if its subscriber is gone, {how_to_drop(slot.name)}"
            )


def possible(config: Mapping[str, Any]) -> bool:
    """Whether a cluster with these settings of Patroni can have logical slots."""
    return str(settings.parameters(config).get("wal_level")).lower() == "logical"


def _syncs(config: Mapping[str, Any]) -> bool:
    return all(switch_text(settings.parameters(config).get(name)) == "on" for name in SYNCING)


def without_syncing(config: dict[str, Any], wanted: Mapping[str, Any]) -> dict[str, Any]:
    """Patroni's settings without what `keep` set for failover slots, which is no drift."""
    if not (_syncs(config) and possible(wanted)):
        return config
    hidden = SYNCING.keys() - settings.parameters(wanted).keys()
    rest = {name: one for name, one in settings.parameters(config).items() if name not in hidden}
    return settings.with_parameters(config, rest)


def with_lost(config: dict[str, Any], wanted: Mapping[str, Any]) -> dict[str, Any]:
    """Patroni's settings as if they still had the lost slots: `up` must not bring those back."""
    lost = {n: one for n, one in wanted.get("slots", {}).items() if n in lost_slots.noted(config)}
    return {**config, "slots": {**lost, **(config.get("slots") or {})}} if lost else config


def unguarded(config: Mapping[str, Any]) -> list[str]:
    """The slots that Patroni would recreate."""
    return sorted(lost_slots.listed(config).keys() - lost_slots.guarded(config))


def guard(scope: PatroniScope) -> Steps:
    """The step after which a slot that gets lost stays so, and its subscriber gets an error."""
    config = patroni_view.config(scope) or {}
    if names := unguarded(config):
        ignored = [*(config.get("ignore_slots") or ()), *({"name": name} for name in names)]
        title = f"keep Patroni from recreating replication slot {', '.join(names)}"
        yield Step(title, partial(patch_config, scope, {"ignore_slots": ignored}))


@dataclass(frozen=True, slots=True)
class Found:
    """The slots of a cluster's primary and, by machine, of the standbys that answer."""

    scope: PatroniScope
    config: Mapping[str, Any]
    primary: Sequence[LogicalSlot]
    standbys: Mapping[str, Sequence[LogicalSlot]]

    def is_synced(self, slot: LogicalSlot) -> bool:
        """Whether PostgreSQL is the one to copy that slot, and not Patroni."""
        named = lost_slots.listed(self.config) or lost_slots.noted(self.config)
        return slot.failover and (_syncs(self.config) or not named)

    @property
    def wanted(self) -> list[LogicalSlot]:
        """Those that the standbys should have. A stack file may turn `SYNCING` off."""
        going = {one.name for one in self.scope.access.slots if one.drop}
        given = settings.parameters(self.scope.first.settings)
        may_sync = _syncs(settings.with_parameters({}, SYNCING | given))
        return [
            slot
            for slot in self.primary
            if slot.name not in going and not slot.lost and (may_sync or not self.is_synced(slot))
        ]

    @property
    def unkept(self) -> list[LogicalSlot]:
        """Those that nothing copies to the standbys."""
        listed = self.config.get("slots") or {}
        return [
            slot
            for slot in self.wanted
            if not (_syncs(self.config) if self.is_synced(slot) else slot.name in listed)
        ]

    @property
    def stale(self) -> list[tuple[str, str]]:
        """Failover slots that a former primary still has, as machine and name.

        It keeps WAL for them, and copies no slot of the same name from the new primary.
        """
        synced = {slot.name for slot in self.primary if self.is_synced(slot)}
        patronis = {*lost_slots.listed(self.config), *lost_slots.noted(self.config)}
        return [
            (machine, slot.name)
            for machine, slots in self.standbys.items()
            for slot in slots
            if not slot.synced
            if slot.name in synced or (slot.failover and slot.name not in patronis)
        ]

    @property
    def replaced(self) -> list[str]:
        """Those that were lost, and that somebody has made again."""
        return [one.name for one in self.wanted if one.name in lost_slots.noted(self.config)]

    @property
    def unsafe(self) -> list[str]:
        """The names of all that `keep` has to put right."""
        stale = (name for _, name in self.stale)
        return sorted({*(one.name for one in self.unkept), *stale, *self.replaced})

    def lacking(self, machines: Collection[str], *, usable: bool) -> list[str]:
        """The copies that these standbys do not have yet, in words.

        One is `usable` with its WAL, which a standby lacks if it is newer than the slot's position.
        """
        return [
            f"{machine} has no usable copy of {slot.name}"
            for machine in machines
            for slot in self.wanted
            if not any(
                one.name == slot.name and not (usable and one.lost)
                for one in self.standbys.get(machine, ())
            )
        ]

    def has(self, name: str) -> bool:
        """Whether a server has that slot, Patroni would make it, or it is noted as lost."""
        servers = (self.primary, *self.standbys.values())
        listed = name in {*(self.config.get("slots") or ()), *lost_slots.noted(self.config)}
        return listed or any(slot.name == name for slots in servers for slot in slots)


def look(scope: PatroniScope, config: Mapping[str, Any] | None = None) -> Found:
    """The slots now; none while there is no primary that answers."""
    config = config or patroni_view.config(scope) or {}

    def ask(member: PatroniMember) -> tuple[bool, Sequence[LogicalSlot]] | None:
        with suppress(ClientError), as_superuser(scope, member) as server:
            return server.in_recovery(), of_subscribers(server)
        return None

    answers = together(ask, scope.members) if possible(config) else {}
    primary = next((one[1] for one in answers.values() if one and not one[0]), None)
    standbys = {machine: one[1] for machine, one in answers.items() if one and one[0]}
    return Found(scope, config, primary or (), {} if primary is None else standbys)


def keep(scope: PatroniScope) -> Steps:
    """Steps after which the slots that were found survive a restart and a change of the primary."""
    if possible(scope.first.settings) and (found := look(scope)).unsafe:
        title = f"keep replication slot {', '.join(found.unsafe)} on all members"
        yield Step(title, partial(_keep, found))


def _keep(found: Found) -> None:
    scope = found.scope
    before = patroni_view.look(scope)
    nodes = before.nodes if before else ()
    listed = {
        slot.name: {"type": "logical", "database": slot.database, "plugin": slot.plugin}
        for slot in found.unkept
        if not found.is_synced(slot)
    }
    patch: dict[str, Any] = {"slots": listed} if listed else {}
    if any(map(found.is_synced, found.unkept)):
        patch = settings.with_parameters(patch, SYNCING)
    if found.replaced:
        patch[lost_slots.LOST] = dict.fromkeys(found.replaced)
    for machine, name in found.stale:
        with as_superuser(scope, scope.members[machine]) as server:
            server.drop_slot(name)
    if patch:
        patch_config(scope, patch)
    wait(lambda: not look(scope).unsafe, deadline=COPY_SECONDS, what="Patroni to keep the slots")
    if not listed:
        return
    for step in guard(scope):
        step.run()
    _wait_copies(
        scope, [node.name for node in nodes if node.serving and node.eligible and not node.leader]
    )

    def back() -> bool:
        """Patroni restarts a standby to give it a slot."""
        view = patroni_view.look(scope)
        serving = [node for node in view.nodes if node.serving] if view else []
        counted = sum(n.synchronous for n in serving) >= sum(
            n.synchronous and n.serving for n in nodes
        )
        return counted and len(serving) >= sum(node.serving for node in nodes)

    what = "the standbys to stream again"
    wait(back, deadline=COPY_SECONDS, what=what, successes=3, interval=(0.5, 1.0))


def wait_made(scope: PatroniScope, seconds: float) -> None:
    """Wait for the declared slots on all members; `notes` tells if one has no database."""
    names = set(scope.first.settings.get("slots", ())) - {SITE_SLOT}
    with suppress(NotReady):
        wait(
            lambda: names <= {slot.name for slot in look(scope).primary},
            deadline=seconds,
            what="Patroni to make the replication slots",
            interval=(0.5, 1.0),
        )
    if view := patroni_view.look(scope):
        _wait_copies(scope, [node.name for node in view.nodes if node.eligible and not node.leader])


def wait_copied(scope: PatroniScope) -> None:
    """Return once every standby that may take over has the slots. Raises `NotReady`."""
    if possible(scope.first.settings) and (view := patroni_view.look(scope)):
        _wait_copies(scope, [node.name for node in view.candidates(view.expected)], usable=True)
        if view.leader and (machine := scope.machine_of(view.leader.name)):
            _wait_first_copies(scope, scope.members[machine])


def _wait_first_copies(scope: PatroniScope, leader: PatroniMember) -> None:
    """A subscriber can repeat a table's first copy, but not once it reads that copy's own slot."""

    def being_read() -> list[str]:
        with suppress(ClientError), as_superuser(scope, leader) as server:
            return sorted(filter(copied_table, server.slots_with_readers()))
        return []

    wait(
        lambda: not being_read(),
        deadline=COPY_SECONDS,
        what="a subscriber's new tables to catch up",
        error=lambda: f"only the leader has replication slot {', '.join(being_read())}",
        interval=(0.2, 1.0),
        hint="a switchover would leave them without changes, so try again when they have; if that"
        " subscriber is gone, drop the slot with pg_drop_replication_slot()",
    )


def _wait_copies(scope: PatroniScope, members: Collection[str], *, usable: bool = False) -> None:
    machines = [machine for machine, one in scope.members.items() if one.name in members]
    wait(
        lambda: not look(scope).lacking(machines, usable=usable),
        deadline=COPY_SECONDS,
        what="the standbys to copy the replication slots",
        error=lambda: "; ".join(look(scope).lacking(machines, usable=usable)),
        interval=(0.5, 2.0),
        hint=f"let the slot's subscriber catch up and try again; or {how_to_drop('NAME')}",
    )


def after_switchover(scope: PatroniScope, former: str) -> None:
    """Let the former primary copy failover slots. If that fails, `status` and `plan` say so."""
    if possible(scope.first.settings) and _syncs(patroni_view.config(scope) or {}):
        with suppress(NotReady, ClientError):
            wait(
                lambda: scope.machine_of(former) in look(scope).standbys,
                deadline=COPY_SECONDS,
                what=f"{former} to become a standby",
                interval=(0.5, 1.0),
            )
            for step in keep(scope):
                step.run()


def drop(scope: PatroniScope, name: str) -> None:
    """Remove a slot from Patroni's list, and then from all servers."""
    config = patroni_view.config(scope) or {}
    ignored = lost_slots.unguarded(config, [name]).get("ignore_slots") or None
    noted = {lost_slots.LOST: {name: None}} if name in lost_slots.noted(config) else {}
    patch_config(scope, {"slots": {name: None}, "ignore_slots": ignored, **noted})

    def gone() -> bool:
        for member in scope.members.values():
            # A standby's copy of a failover slot cannot be dropped; it follows the primary's.
            with suppress(ClientError), as_superuser(scope, member) as server:
                server.drop_slot(name)
        return not look(scope).has(name)

    what = f"replication slot {name} to be dropped"
    wait(gone, deadline=COPY_SECONDS, what=what, successes=3, interval=(0.5, 1.0))


def as_superuser(
    scope: PatroniScope, member: PatroniMember, *, as_wal_sender: bool = False
) -> AbstractContextManager[PostgresClient]:
    """A session with a member's PostgreSQL, by the superuser's password or its former one."""
    login = superuser_login(member)
    earlier = scope.previous(f"{scope.postgres_address}/{password_key(login.user)}")
    return connect_with_any(login, earlier, as_wal_sender=as_wal_sender)
