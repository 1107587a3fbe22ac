"""End the sessions whose login is no longer valid. PostgreSQL checks a login only at its start.

They are those of roles that may not log in, and those that a secret from before a rotation may
have opened. An ordinary change of a password ends no session.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial

from pgstead.agent.common.units import counted
from pgstead.agent.health.checks import harmless
from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login, PostgresClient, RoleSeen, matching
from pgstead.clients.postgres.sessions import SessionSeen
from pgstead.clusters.client_impact import Kind, impact_of
from pgstead.clusters.groups import Previous, those_made
from pgstead.clusters.pooler.provider import consoles_of
from pgstead.clusters.postgres.content import password_key
from pgstead.clusters.postgres.provider import (
    CHANGE_SECONDS,
    Target,
    connected,
    earlier_passwords,
    is_following,
    targets,
)
from pgstead.engine.plan import MACHINE, Action, Change, Plan
from pgstead.engine.secrets.extraction import blocks
from pgstead.engine.secrets.rotation import AUTHORITIES, organization
from pgstead.errors import ClientError, NotReady
from pgstead.membership import POOLER, SITE_SLOT, Role
from pgstead.operations.session import Session
from pgstead.parallel import for_each, together
from pgstead.waiting import wait

KIND = "sessions"

SECONDS = 60.0
"""For a standby to replay the change of a role, and for sessions to end."""


@dataclass(frozen=True, slots=True)
class Ending:
    """Which sessions of a PostgreSQL end: all of `locked` roles, and others of `renewed` ones.

    With an `issuer`, so do those with a client certificate that another organization has signed.
    A cluster that `follows` has the other site's roles, whatever its own file says.
    """

    target: Target
    locked: Sequence[Role] = ()
    renewed: Sequence[Role] = ()
    issuer: str = ""
    follows: bool = False

    @property
    def address(self) -> str:
        return f"{KIND}.{self.target.address.partition('.')[2]}"

    @property
    def is_of_rotation(self) -> bool:
        return bool(self.renewed or self.issuer)

    @property
    def pooled(self) -> list[str]:
        """The roles whose clients the poolers disconnect."""
        roles = () if self.follows else (*self.locked, *self.renewed)
        return [role.name for role in roles if not self.target.access.is_own(role)]

    def ends(self, one: SessionSeen) -> bool:
        if one.role is None:
            return any(role.drop for role in self.locked)
        if any(role.name == one.role for role in self.locked):
            return True
        if self._is_vital(one):
            return False
        if one.issuer:
            return bool(self.issuer) and f"/O={self.issuer}/" not in f"{one.issuer}/"
        return any(role.name == one.role for role in self.renewed)

    def _is_vital(self, one: SessionSeen) -> bool:
        """Patroni and the agents use the socket. Commits would wait for a standby that ends."""
        members = self.target.scope.members.values() if self.target.scope else ()
        slots = {SITE_SLOT, *(re.sub("[-.]", "_", member.name.lower()) for member in members)}
        return one.is_local or one.slot in slots or one.application.startswith("pgBackRest")

    def is_in_effect(self, roles: Mapping[str, RoleSeen]) -> bool:
        """Whether a server with these roles refuses the logins whose sessions end."""
        return all(_is_shut(role, roles.get(role.name)) for role in (*self.locked, *self.renewed))


def _is_shut(role: Role, there: RoleSeen | None) -> bool:
    if there is None or not there.login:
        return True
    if role.is_locked_out:
        return there.connection_limit == 0 and not there.superuser
    return bool(matching(there.verifier, {"wanted": role.password}))


def is_copy(target: Target) -> bool:
    """Whether its roles are another site's. A cluster without such a site is not asked."""
    return bool(target.scope and target.scope.first.other_site) and is_following(target)


def _endings(session: Session) -> Iterator[tuple[Ending, list[str]]]:
    """Each with the keys of the exposed passwords that it closes."""
    rotation, found = session.materials.rotation, targets(session.live_groups).values()
    trusted = (one for target in found for *_, ca in target.servers.values() for one in blocks(ca))
    is_distrusted = AUTHORITIES in rotation.open and not any(
        rotation.has_exposed(AUTHORITIES, one)
        for one in (*trusted, *session.materials.authorities().values())
    )
    for target in found:
        access = target.access
        keys = {f"{target.address}/{password_key(role.name)}": role for role in access.roles}
        exposed = {key: role for key, role in keys.items() if key in rotation.open}
        locked = [role for role in access.roles if role.is_locked_out]
        if not (exposed or locked or is_distrusted):
            continue
        follows = is_copy(target)
        # A site that follows may have got its new passwords before its own number rose.
        closed = {
            key: role
            for key, role in exposed.items()
            if follows or not rotation.has_exposed(key, role.password)
        }
        renewed = [
            role
            for role in closed.values()
            if not role.is_locked_out and (access.is_own(role) or not follows)
        ]
        issuer = organization(rotation.number) if is_distrusted else ""
        yield Ending(target, locked, renewed, issuer, follows), list(closed)


def _due(ending: Ending, server: PostgresClient) -> list[SessionSeen]:
    if ending.follows:
        roles = server.roles()
        locked = [role for role in ending.locked if _is_shut(role, roles.get(role.name))]
        ending = replace(ending, locked=locked)
    return list(filter(ending.ends, server.sessions()))


def _look(ending: Ending, previous: Previous, machine: str) -> list[SessionSeen]:
    """The plan reports a server that does not answer."""
    with suppress(ClientError), connected(ending.target, machine, previous) as server:
        return _due(ending, server)
    return []


def _in_sight(session: Session, plan: Plan, machines: Collection[str]) -> list[str]:
    """`up` reports the other machines as postponed."""
    away = {change.name for change in plan.left_out if change.kind == MACHINE}
    return sorted(set(those_made(machines, session.state.recorded())) - away)


def _consoles(session: Session, plan: Plan, ending: Ending) -> dict[str, Login]:
    """Of the poolers. An idle client of theirs has no session in PostgreSQL."""
    found = consoles_of(ending.target, session.live_groups) if ending.pooled else {}
    return {machine: found[machine] for machine in _in_sight(session, plan, found)}


def _pooled(ending: Ending, previous: Previous, login: Login) -> list[tuple[str, str | None]]:
    for password in earlier_passwords(ending.target, previous, POOLER) or (login.password,):
        with suppress(ClientError), pgbouncer.console(replace(login, password=password)) as console:
            return console.clients_of(ending.pooled)
    return []


def changes(session: Session, plan: Plan) -> Iterator[Change]:
    """A change for each PostgreSQL on which sessions end; it lists those that are open now."""
    previous = session.materials.server_passwords
    for ending, _ in _endings(session):
        machines = _in_sight(session, plan, ending.target.servers)
        found: Counter[tuple[str, str, str]] = Counter()
        roles: set[str | None] = set()
        for machine, seen in for_each(partial(_look, ending, previous), machines).items():
            found.update((_who(one), "session", machine) for one in seen)
            roles.update(one.role for one in seen)
        # A client that its PgBouncer cannot disconnect is listed only when it loses its login.
        is_changing = any(change.address == ending.target.address for change in plan.pending)
        consoles = _consoles(session, plan, ending)
        for machine, clients in together(partial(_pooled, ending, previous), consoles).items():
            names = [role for role, number in clients if number or is_changing]
            found.update((f"role {role}", "pooled connection", machine) for role in names)
            roles.update(names)
        if not machines or not (found or ending.is_of_rotation):
            continue
        reasons = [
            f"end {counted(count, what)} of {who} on {machine}"
            for (who, what, machine), count in sorted(found.items())
        ] or ["end the sessions of former secrets; none is open now"]
        name = ending.address.partition(".")[2]
        told = tuple(impact_of(Kind.SESSIONS, name, text) for text in _sentences(ending, roles))
        yield Change(ending.address, Action.UPDATE, tuple(reasons), impacts=told)


def _who(one: SessionSeen) -> str:
    role = "a dropped role" if one.role is None else f"role {harmless(one.role)}"
    return f"{role} ({harmless(one.application)})" if one.application else role


def _sentences(ending: Ending, connected_roles: set[str | None]) -> Iterator[str]:
    locked = (
        role.name
        for role in ending.locked
        if role.name in connected_roles or (role.drop and None in connected_roles)
    )
    if names := ", ".join(locked):
        yield f"The sessions of roles that may not log in end, pooled ones too: {names}."
    if names := ", ".join(role.name for role in ending.renewed):
        yield f"Sessions that a former password may have opened end: {names}. Standbys stay."
    if ending.issuer:
        yield "Client certificates from before the rotation stop working, and their sessions end."


def end(session: Session, shown: Plan, *, for_good: bool) -> tuple[list[str], dict[str, str]]:
    """End them on every member; gives where some have ended, and where that failed and why.

    Unless it is `for_good`, a machine may lack its new files, so the next `up` does it again.
    """
    ended, failed, closed = [], {}, []
    for ending, keys in _endings(session):
        machines = _in_sight(session, shown, ending.target.servers)
        end_on = partial(_end_on, ending, session.materials.server_passwords)
        # An agent must not take a connection that it loses for a failure of the server.
        with session.holds.during("up") if ending.renewed else nullcontext():
            results = list(for_each(end_on, machines).items())
        results += together(partial(_disconnect, ending), _consoles(session, shown, ending)).items()
        errors = [
            f"sessions on {machine} may still be open: {one.message}"
            for machine, one in results
            if not isinstance(one, int)
        ]
        is_due = ending.is_of_rotation or any(c.address == ending.address for c in shown.pending)
        if errors and is_due:
            failed[ending.address] = "; ".join(errors)
        elif is_due or any(isinstance(one, int) and one for _, one in results):
            ended.append(ending.address)
        closed += [*keys, *([AUTHORITIES] if ending.issuer else [])]
    if for_good and not failed:
        session.materials.rotation.close(closed)
    return ended, failed


def _disconnect(ending: Ending, login: Login) -> int | ClientError:
    try:
        with pgbouncer.console(login) as console:
            return console.disconnect(ending.pooled)
    except ClientError as error:
        return error


def _end_on(ending: Ending, previous: Previous, machine: str) -> int | ClientError | NotReady:
    try:
        with connected(ending.target, machine, previous, CHANGE_SECONDS) as server:
            return _end(ending, server, machine)
    except (ClientError, NotReady) as error:
        return error


def _end(ending: Ending, server: PostgresClient, machine: str) -> int:
    """First the server has to refuse those logins, or their clients would just connect again."""
    if ending.issuer:  # Patroni has PostgreSQL read the authorities only in its next loop
        before = server.loaded_at()
        server.reload()
        wait(lambda: server.loaded_at() > before, deadline=SECONDS, what=f"a reload of {machine}")
    if not ending.follows and (ending.is_of_rotation or _due(ending, server)):
        what = f"{machine} to have the changed roles"
        wait(lambda: ending.is_in_effect(server.roles()), deadline=SECONDS, what=what)
    due = set(_due(ending, server))
    if due:
        server.end_sessions([one.pid for one in due])
        what = f"{counted(len(due), 'session')} on {machine} to end"
        wait(lambda: due.isdisjoint(server.sessions()), deadline=SECONDS, what=what)
    return len(due)
