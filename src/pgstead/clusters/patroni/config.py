"""The resource `patroni.<scope>`: the dynamic configuration that all members share."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from pgstead.agent.health.problems import lost_words
from pgstead.agent.patroni import lost_slots
from pgstead.clusters import condition
from pgstead.clusters.backups import full_wal
from pgstead.clusters.groups import (
    Groups,
    PatroniScope,
    Previous,
    api,
    patch_config,
    status_of,
    those_made,
)
from pgstead.clusters.patroni import bootstrap, own_settings, rebuild_steps, settings, sites, slots
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres import parameters as in_effect
from pgstead.clusters.postgres import provider as postgres
from pgstead.clusters.provider import ClusterProvider
from pgstead.clusters.restart_order import lacks_standby
from pgstead.engine.resource import (
    Attribute,
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
    holding,
)
from pgstead.errors import ClientError, NotReady
from pgstead.machine import OnChange
from pgstead.parallel import together
from pgstead.platforms.base import Platform
from pgstead.spec.parameters.known import RESTART_PARAMETERS
from pgstead.waiting import wait

KIND = "patroni"
RESTARTS = "waiting_for_restart"
DAMAGED = "damaged"
FULL = "full"
UNKEPT = "unkept_slots"
NONE = "none"
POSTMASTER = "postmaster"
UNFINISHED = "unknown, since a change was interrupted"
PAUSED = "is paused by hand: no failover will happen until `patronictl resume`"


def resource_of(scope: PatroniScope) -> Resource:
    """The scope's resource: one attribute per setting, and one for pending restarts."""
    attributes = {
        f"{settings.PREFIX}{name}": Attribute(value, settings.on_change(name), f"setting {name}")
        for name, value in settings.flatten(scope.first.settings).items()
    }
    attributes |= slots.to_drop(scope.access) | dict(own_settings.attributes(scope))
    attributes |= sites.attributes(scope)
    if slots.possible(scope.first.settings):
        label = "replication slots that the standbys do not keep yet"
        attributes[UNKEPT] = Attribute(NONE, OnChange.RESTART, label)
    waiting = Attribute(NONE, OnChange.RESTART, "members that wait for a restart")
    damaged = Attribute(NONE, OnChange.IN_PLACE, "standbys with damaged data")
    full = Attribute(NONE, OnChange.IN_PLACE, "members whose disk is full of WAL")
    return Resource(
        scope.address,
        KIND,
        {**attributes, RESTARTS: waiting, DAMAGED: damaged, FULL: full},
        tuple(f"machine.{name}" for name in scope.members),
        place={"scope": scope.name, "prefix": scope.prefix},
        body=scope,
    )


class PatroniProvider(ClusterProvider):
    """Implements `engine.resource.Provider` for `patroni` resources: the dynamic configuration."""

    def __init__(
        self,
        groups: Groups,
        platform: Platform,
        *,
        recorded: Mapping[str, Recorded],
        previous: Previous,
    ) -> None:
        super().__init__(recorded)
        self.groups = groups
        self.scopes = {scope.address: scope for scope in groups.patroni.values()}
        self.platform, self.previous = platform, previous

    def _observe(self, address: str) -> Observed:
        scope = self.scopes.get(address)
        if scope is None:
            return Present({})
        with ThreadPoolExecutor(1) as pool:
            asking = pool.submit(together, status_of, scope.members)
            config = patroni_view.config(scope)
        if config is None:
            reason = f"no member of Patroni cluster {scope.name} answers"
            return Unknown(reason) if self._was_made(address) else None
        spelled = self._respelled(scope, config)
        flat = settings.without_others(spelled, scope.first.settings, self._recorded(address))
        values = {f"{settings.PREFIX}{name}": value for name, value in flat.items()}
        notes = (PAUSED,) if config.get("pause") else ()
        answers = asking.result()
        pending = (name for name, status in answers.items() if status and status.pending_restart)
        waiting = sorted(scope.members[machine].name for machine in pending)
        waits = ", ".join(waiting) or (UNFINISHED if settings.FORMER in config else NONE)
        damaged, left = rebuild_steps.words(rebuild_steps.damaged(self.platform, scope, answers))
        full = full_wal.found(self.platform, self.groups.machines, scope, answers)
        names = ", ".join(scope.members[machine].name for machine in full)
        state = {RESTARTS: waits, DAMAGED: damaged or NONE, FULL: names or NONE}
        state |= sites.values(scope, config)
        if slots.possible(scope.first.settings):
            found = slots.look(scope, config)
            state[UNKEPT] = ", ".join(found.unsafe) or NONE
            state.update(slots.dropped(scope.access, found.has))
        if unguarded := slots.unguarded(config):
            state[slots.UNGUARDED] = ", ".join(unguarded)
        lost = (lost_words(*one) for one in lost_slots.noted(config).items())
        labels = {slots.UNGUARDED: "replication slots that Patroni would recreate with a gap"}
        own = own_settings.values(own_settings.found(self.platform, scope, self.recorded))
        labels |= {key: own_settings.label(key) for key in own}
        return Present({**values, **own, **state}, (*notes, *left, *lost), labels)

    def _recorded(self, address: str) -> frozenset[str]:
        """The names of the settings that the state records."""
        known = self.recorded.get(address)
        names = known.values if known else ()
        return frozenset(name.removeprefix(settings.PREFIX) for name in names)

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """Wait until the cluster is complete, then make sure its data and settings are safe."""
        scope = self.scopes[resource.address]
        if recorded is not None:
            yield from bootstrap.correct_settings(self.platform, self.groups, scope, self.previous)
        if other := scope.first.other_site:
            yield from sites.correct(scope)
            copy = partial(sites.wait_copied, self.platform, scope)
            yield Step(f"copy the data of {other.name}", copy, is_long=True)
            yield Step("compare the processors", partial(sites.check_processor, scope))
        yield Step(
            f"wait until Patroni cluster {scope.name} is complete",
            partial(self._wait_ready, scope),
        )
        yield from patroni_steps.flush(self.platform, scope.members, "write all data to disk")
        yield from self.converge(scope)
        if any(not one.drop for one in scope.access.slots) and not sites.follows(scope):
            yield Step("wait for the replication slots", partial(self._wait_slots, scope))

    def _wait_slots(self, scope: PatroniScope) -> None:
        """Patroni restarts the standbys for them, which should be over when `up` ends."""
        slots.wait_made(scope, 2 * _rounds(scope))
        self._wait_ready(scope)

    def _wait_ready(self, scope: PatroniScope) -> None:
        words = partial(condition.last_words, self.platform, scope.members)
        with bootstrap.watching(self.platform, scope.members) as attempts:
            patroni_steps.wait_ready(scope, attempts=attempts, words=words)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Patch what differs, then restart the members that need it.

        A member that joins in the same apply comes later, with the new settings.
        """
        scope = self.scopes[resource.address]
        yield from self._repairs(scope, changed)
        yield from self.converge(scope, joining=self._joining(scope))

    def prepare(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Implements `engine.apply.Prepares`. Commits must not wait for a standby yet to come."""
        scope = self.scopes[resource.address]
        joining = scope.members.keys() - those_made(scope.members, self.recorded)
        later = settings.OF_REPLICATION if lacks_standby(scope, joining) else ()
        yield from self._repairs(scope, changed)
        yield from self._for_standbys(scope, self._joining(scope), later)

    def _joining(self, scope: PatroniScope) -> frozenset[str]:
        there = those_made(scope.members, self.recorded)
        return frozenset(m.name for name, m in scope.members.items() if name not in there)

    def _repairs(self, scope: PatroniScope, changed: Mapping[str, OnChange]) -> Steps:
        if FULL in changed:
            answers = together(status_of, scope.members)
            full = full_wal.found(self.platform, self.groups.machines, scope, answers)
            leader = scope.machine_of(patroni_view.promoted_leader(scope) or "")
            yield from holding(
                tuple(full), full_wal.steps(self.platform, scope, full, leader=leader)
            )
        if DAMAGED in changed:
            yield from rebuild_steps.mend(self.platform, scope)

    def converge(self, scope: PatroniScope, *, joining: frozenset[str] = frozenset()) -> Steps:
        """Steps from the cluster's present settings to the wanted ones.

        `joining` members are not waited for, though they may serve already.
        """
        yield from self._for_standbys(scope, joining)
        yield from patroni_steps.roll(self.platform, scope, joining)
        yield from slots.guard(scope)
        yield from self._check_in_effect(scope)

    def _for_standbys(
        self, scope: PatroniScope, joining: frozenset[str], later: Collection[str] = ()
    ) -> Steps:
        """Patch all settings but the `later` ones, and restart the standbys that can take them.

        What is lowered follows their restart. So the leader takes both in one restart, and only
        after the standbys have what is raised.
        """
        for name in (one.name for one in scope.access.slots if one.drop):
            if slots.look(scope).has(name):
                yield Step(f"drop replication slot {name}", partial(slots.drop, scope, name))
        yield from sites.correct(scope)
        yield from slots.keep(scope)
        own = own_settings.found(self.platform, scope, self.recorded)
        yield from own_settings.steps(self.platform, scope, own, _rounds(scope))
        observed = self._respelled(scope, _config(scope))
        change = settings.difference(observed, scope.first.settings, self._recorded(scope.address))
        change = {key: value for key, value in change.items() if key not in later}

        def patched(part: Mapping[str, Any]) -> Steps:
            if part:
                kept = settings.keeping(observed, change, part)
                yield Step(_title(part), partial(self._patch, scope, part, kept))

        first, lowered = settings.phases(observed, change)
        yield from patched(first)
        yield from patroni_steps.roll(self.platform, scope, joining, standbys_only=True)
        yield from patched(lowered)

    def _check_in_effect(self, scope: PatroniScope) -> Steps:
        """Check that PostgreSQL runs with the settings, and take back those that it refuses."""
        wrong: list[postgres.NotInEffect] = []

        def look() -> None:
            try:
                postgres.read_back(postgres.of_scope(scope), self.platform, self.previous)
            except postgres.NotInEffect as error:
                wrong.append(error)

        yield Step("check that PostgreSQL runs with these settings", look)
        config = _config(scope)
        if settings.FORMER in config:
            names = wrong[0].parameters if wrong else frozenset()
            title = "take back what PostgreSQL refuses" if wrong else "forget the former settings"
            undoing = settings.undoing(config, names)
            yield Step(title, partial(patroni_steps.settle, scope, undoing))
        if wrong:
            raise wrong[0]

    def _respelled(self, scope: PatroniScope, config: dict[str, Any]) -> dict[str, Any]:
        """The configuration with the stack file's spelling where values are equal: 1GB, 1024MB.

        A server knows each parameter's type and unit; it is asked only where texts differ.
        """
        config = slots.without_syncing(config, scope.first.settings)
        config = slots.with_lost(config, scope.first.settings)
        there, wanted = settings.parameters(config), settings.parameters(scope.first.settings)
        others = [name for name in wanted if name in there and there[name] != wanted[name]]
        if not others:
            return config
        target = postgres.of_scope(scope)
        for machine in target.servers:
            with (
                suppress(ClientError),
                postgres.connected(target, machine, self.previous) as server,
            ):
                known = server.configuration(others).parameters
                same = {
                    name: wanted[name]
                    for name in others
                    if in_effect.alike(there[name], wanted[name], known.get(name))
                }
                return settings.with_parameters(config, there | same)
        return config

    def _patch(self, scope: PatroniScope, part: Mapping[str, Any], kept: Mapping[str, Any]) -> None:
        """Patch the configuration, and wait until every member knows what needs a restart."""
        restarts = needing_restart(scope, settings.parameters(part), self.previous)
        if settings.LAG in part and scope.first.settings.get("synchronous_mode"):
            _wait_synchronous(scope)
        patch_config(scope, {**part, **kept})
        if restarts:
            _wait_noticed(scope, {**part, **kept}, restarts)


def needing_restart(
    scope: PatroniScope, parameters: Collection[str], previous: Previous
) -> frozenset[str]:
    """Those that need a restart, in lower case: by a server, or else by a table."""
    contexts = dict.fromkeys(RESTART_PARAMETERS, POSTMASTER)
    target = postgres.of_scope(scope)
    for machine in target.servers if parameters else ():
        with suppress(ClientError), postgres.connected(target, machine, previous) as server:
            contexts |= server.contexts()
            break
    return frozenset(n for n in map(str.lower, parameters) if contexts.get(n) == POSTMASTER)


def _config(scope: PatroniScope) -> dict[str, Any]:
    config = patroni_view.config(scope)
    if config is None:
        raise NotReady(
            f"no member of Patroni cluster {scope.name} answers", hint="see `pgstead status`"
        )
    return config


def _title(patch: Mapping[str, Any]) -> str:
    changes = settings.flatten_patch(patch)
    return "set " + ", ".join(f"{name}: {value}" for name, value in changes.items())


def _wait_synchronous(scope: PatroniScope) -> None:
    """Wait until commits wait for a standby.

    Without strict mode there may be none; the leader has then noted that nobody else may be
    promoted.
    """

    def confirmed() -> bool:
        view = patroni_view.look(scope)
        return view is not None and any(node.synchronous for node in view.nodes)

    with suppress(NotReady):
        what = "commits to wait for a standby"
        wait(confirmed, deadline=_rounds(scope), what=what, interval=(0.25, 1.0))


def _rounds(scope: PatroniScope) -> float:
    """Seconds in which every member runs its loop once or twice."""
    return 2.0 * float(scope.first.settings.get("loop_wait", 10)) + 5.0


def _wait_noticed(scope: PatroniScope, patch: Mapping[str, Any], names: frozenset[str]) -> None:
    """Wait until all members report that they need a restart for one of these parameters.

    A member whose PostgreSQL does not run reads the settings when it starts. Patroni may drop a
    value, and then no member reports anything: so reaching the deadline is no error.
    """

    def noticed() -> bool:
        for member in scope.members.values():
            with suppress(ClientError):
                status = api(member).status()
                if not (names.intersection(map(str.lower, status.pending)) or status.failed):
                    api(member).patch_config(patch)
                    return False
        return True

    with suppress(NotReady):
        wait(
            noticed,
            deadline=_rounds(scope),
            what="members to report that they need a restart",
            interval=(0.25, 1.0),
        )
