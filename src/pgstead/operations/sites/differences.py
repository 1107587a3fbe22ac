"""What changes when a site is promoted: settings, and the roles and databases of its file.

Both sites have the same data, but each has its own stack file. That of a site that follows is not
applied, so its first `up` after a promotion may undo what was done at the other site.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from pgstead.agent.health.checks import harmless
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.clusters.postgres import content, extensions, grants, provider
from pgstead.clusters.postgres.parameters import PATRONI_DECIDES
from pgstead.clusters.source.checks import is_of_the_machine
from pgstead.engine.plan import Change, Plan
from pgstead.engine.resource import Unknown
from pgstead.errors import PgsteadError
from pgstead.membership import PostgresAccess
from pgstead.modules.connections.budget import POOLERS, SUPERUSERS
from pgstead.modules.sites import PASSWORD, pairing_of
from pgstead.modules.tuning.sizing import GB, MODEST, Share, sized
from pgstead.operations.session import Session
from pgstead.operations.sites import discovery
from pgstead.redaction import redact
from pgstead.spec.parameters.values import same

HIDDEN, UNLISTED = "***", "not in the stack file"

_TAKEN_OVER = "as the other site left it"
"""In the state, in place of a value that differed at a promotion: that is no drift."""

_WHOLE = {"rights": "role", "database": "database"}
"""How the keys begin that each role, and each database, of a stack file has."""

_OF_DATABASES = ("database", "locale", "closed", "grant", "privileges")

# pgstead's session overrides some settings, and the server lists none that it does not know.
_SETTINGS = """
with files as (
  select distinct on (1) lower(name) as key, setting as written from pg_file_settings
   where name is not null order by 1, seqno desc)
select coalesce(key, lower(name)),
       case when name is null or source in ('client', 'session') then coalesce(written, boot_val)
            else current_setting(name) end,
       coalesce(vartype, 'string'), unit, written is not null or source = 'command line'
  from pg_settings full join files on key = lower(name)"""


@dataclass(frozen=True, slots=True)
class SiteDifference:
    """`what` is `before` while the other site leads, and `after` at this one; None is absent.

    `kind` is `setting`, which changes with the promotion, or `role` or `database`, which change
    with this site's next `up`.
    """

    kind: str
    what: str
    before: str | None
    after: str | None

    def __str__(self) -> str:
        what = harmless(self.what)
        if self.after == UNLISTED:
            return f"{what} is only in the other site's file; it stays as it is"
        if self.kind != "setting" and self.before is None and self.after == content.THERE:
            return f"{what} is in this site's file, but does not exist: the next `up` creates it"
        if self.after == content.DROPPED:
            return f"{what} has `drop: true` in this site's file: the next `up` drops it"
        before, after = ("none" if one is None else one for one in (self.before, self.after))
        how = "" if HIDDEN in (before, after) else f": {harmless(before)} -> {harmless(after)}"
        when = "the swap" if self.kind == "setting" else "the next `up`"
        return f"{when} changes {what}{how}"


class _Setting(NamedTuple):
    value: str | None
    kind: Any = "string"
    unit: str | None = None
    is_set: bool = False


def of_settings(
    here: PatroniScope, leader: str, other: PatroniScope, other_leader: str
) -> Iterator[SiteDifference]:
    """The settings in which the leaders differ, but for each site's own. Raises `ClientError`."""
    ours, theirs = _settings(here, leader), _settings(other, other_leader)
    large = Share(memory=1024 * GB, cores=128, disk=10_000 * GB, rotating=True)
    pairs = zip(sized(MODEST), sized(large), strict=True)
    own = {small.name for small, big in pairs if small.value != big.value} | PATRONI_DECIDES
    own |= {SUPERUSERS, POOLERS}
    for name in sorted({name for one in (ours, theirs) for name in one if one[name].is_set} - own):
        before, after = theirs.get(name, _Setting(None)), ours.get(name, _Setting(None))
        kind, unit = (after if name in ours else before)[1:3]
        values = [before.value, after.value]
        is_path = any(one and one.startswith("/") for one in values)
        if is_of_the_machine(name) or is_path or (unit or "").endswith("B"):
            continue
        if before.value == after.value or same(kind, unit, before.value or "", after.value or ""):
            continue
        is_secret = "." in name and kind == "string"  # such as an application's key for tokens
        shown = (one and (HIDDEN if is_secret else redact(one)) for one in values)
        yield SiteDifference("setting", name, *shown)


def _settings(scope: PatroniScope, machine: str) -> dict[str, _Setting]:
    with as_superuser(scope, scope.members[machine]) as server:
        return {name: _Setting(*more) for name, *more in server.rows(_SETTINGS)}


def of_content(session: Session, scope: PatroniScope, leader: str) -> dict[str, SiteDifference]:
    """Where the data differs from the site's file, by the plan's keys. Raises `ClientError`."""
    target, digest = provider.of_scope(scope), session.materials.digest
    access = replace(target.access, counts_statements=False)

    def inside(database: str) -> Any:
        return provider.connected(target, leader, scope.previous, database=database)

    with inside(content.HOME) as server:
        seen = dict(content.seen(server, access, digest, lambda _: ()))
        granted = grants.seen(server, access, inside, {})
    wanted = content.attributes(access, digest, parameters={}) | grants.attributes(access)
    values = {**seen, **granted.values}
    found = {}
    for key in dict.fromkeys((*wanted, *granted.values)):
        start = key.partition(":")[0]
        before, after = values.get(key), wanted[key].value if key in wanted else None
        if before == after or isinstance(before, Unknown) or key == content.REFUSED:
            continue
        shown = [None if one is None else str(one) for one in (before, after)]
        if key in wanted and wanted[key].hidden:
            shown = [one and HIDDEN for one in shown]
        what = wanted[key].label if key in wanted else granted.labels[key]
        if start in _WHOLE and before is None:
            what, shown = _subject(key), [None, content.THERE]
        found[key] = SiteDifference("database" if start in _OF_DATABASES else "role", what, *shown)
    return found


def named(found: Mapping[str, SiteDifference]) -> Iterator[SiteDifference]:
    """Those of `of_content`, without the attributes of what is created or dropped as a whole."""
    ends = (content.THERE, content.DROPPED)
    whole = {(one.kind, key.partition(":")[2]) for key, one in found.items() if one.after in ends}
    for key, one in found.items():
        if one.after in ends or (one.kind, key.partition(":")[2]) not in whole:
            yield one


def unlisted(here: PostgresAccess, other: PostgresAccess) -> Iterator[SiteDifference]:
    """The roles and databases that only the other site's file has."""
    ours = _listed(here)
    for key, is_kept in _listed(other).items():
        if is_kept and key not in ours:
            yield SiteDifference(
                _WHOLE[key.partition(":")[0]], _subject(key), content.THERE, UNLISTED
            )


def _listed(access: PostgresAccess) -> dict[str, bool]:
    """Whether each role and database is to be there, by its key."""
    roles = {f"rights:{one.name}": not one.drop for one in access.roles}
    return roles | {f"database:{one.name}": not one.drop for one in access.databases}


def _subject(key: str) -> str:
    start, _, name = key.partition(":")
    return f"{_WHOLE[start]} {name}"


def record(session: Session, scope: PatroniScope, found: Mapping[str, SiteDifference]) -> None:
    """Note in the state that what `of_content` has found was not changed at this site."""
    recorded = session.state.recorded()
    databases = {key.removeprefix("database:") for key in found if found[key].before is None}
    of_extensions = extensions.resource_of(provider.of_scope(scope))
    keys = {scope.postgres_address: set(found)}
    if of_extensions:
        keys[of_extensions.address] = databases & of_extensions.attributes.keys()
    for address in (one for one in keys if keys[one] and one in recorded):
        values = {**recorded[address].values, **dict.fromkeys(keys[address], _TAKEN_OVER)}
        session.state.record(replace(recorded[address], values=values))


def explained(session: Session, plan: Plan) -> Plan:
    """The plan, which says what it brings back. Warns of what the other site would bring back."""
    changes = [one for one in plan.pending if one.kind == provider.KIND]
    going = [
        one.key
        for change in changes
        for one in change.differences
        if one.after == content.DROPPED and one.key.partition(":")[0] in _WHOLE
    ]
    if going:
        _warn_of_return(session, going)
    return plan.with_reasons({change.address: tuple(_coming_back(change)) for change in changes})


def _coming_back(change: Change) -> Iterator[str]:
    recorded = change.recorded.values if change.recorded else {}
    for one in change.differences:
        is_created = one.before is None and one.key.partition(":")[0] in _WHOLE
        if is_created and recorded.get(one.key) == _TAKEN_OVER:
            yield (
                f"{_subject(one.key)} did not exist when this site was promoted; if it was dropped"
                " at the other site, take it out of this stack file, or `up` creates it again"
            )
        elif one.key.startswith(PASSWORD) and recorded.get(one.key) == _TAKEN_OVER:
            yield (
                f"role {one.key.removeprefix(PASSWORD)} had another password when this site was"
                " promoted; if applications use that one, give it in this stack file"
            )


def _warn_of_return(session: Session, keys: list[str]) -> None:
    other = pairing_of(session.materials).other
    if other is None or not other.stack_id:
        return
    verb = "may still list"
    with suppress(PgsteadError), discovery.open_other(session) as there:
        listed = _listed(discovery.scope_of(there).access)
        keys, verb = [key for key in keys if listed.get(key)], "still lists"
    for key in keys:
        session.warn(
            f"the file of {other.name} {verb} {_subject(key)}, and would create it again once that"
            f" site leads: give it `drop: true` in {discovery.other_file(session)}, too"
        )
