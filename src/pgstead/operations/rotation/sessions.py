"""End the sessions whose login is no longer valid. PostgreSQL checks a login only at its start.

They are those of roles that may not log in, and those that a secret from before a rotation may
have opened. An ordinary change of a password ends no session.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial

from pgstead.agent.common.units import counted
from pgstead.agent.health.checks import harmless
from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login, PostgresClient, RoleSeen, matching
from pgstead.clients.postgres.sessions import SessionSeen
from pgstead.clusters.client_impact import Kind, impact_of
from pgstead.clusters.groups import Previous, those_made
from pgstead.clusters.pooler.clients import close_clients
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
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.membership import POOLER, SITE_SLOT, Role
from pgstead.operations.session import Session
from pgstead.parallel import for_each, together
from pgstead.spec.settings import is_unreachable
from pgstead.waiting import wait

KIND = "sessions"

SECONDS = 60.0
"""For a standby to replay the change of a role, and for sessions to end."""


@dataclass(frozen=True, slots=True)
class Ending:
    """Which sessions of a PostgreSQL end: all of `locked` roles, and others of `renewed` ones.

    With an `issuer`, so do those with a client certificate that another organization has signed.
    A cluster that `follows` has the other site's roles, whatever its own file says. `peers` are
    the addresses at which the servers reach each other, by machine.
    """

    target: Target
    locked: Sequence[Role] = ()
    renewed: Sequence[Role] = ()
    issuer: str = ""
    follows: bool = False
    peers: Mapping[str, str] = field(default_factory=dict)

    @property
    def address(self) -> str:
        return f"{KIND}.{self.target.address.partition('.')[2]}"

    @property
    def is_of_rotation(self) -> bool:
        return bool(self.renewed or self.issuer)

    @property
    def pooled(self) -> list[str]:
        """The roles whose clients the poolers disconnect."""
        return [role.name for role in (*(() if self.follows else self.locked), *self.renewed)]

    def ends(self, one: SessionSeen) -> bool:
        if one.role is None:
            return any(role.drop for role in self.locked)
        if any(role.name == one.role for role in self.locked):
            return True
        # Patroni, the agents and pgBackRest use the socket, which needs a login to the machine.
        if one.is_local:
            return False
        if one.issuer:
            return bool(self.issuer) and f"/O={self.issuer}/" not in f"{one.issuer}/"
        return any(role.name == one.role for role in self.renewed)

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
    peers = {machine.name: machine.peer_address for machine in session.machines}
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
        yield Ending(target, locked, renewed, issuer, follows, peers), list(closed)


def _due(
    ending: Ending, previous: Previous, machine: str, server: PostgresClient
) -> list[SessionSeen]:
    if ending.follows:
        roles = server.roles()
        locked = [role for role in ending.locked if _is_shut(role, roles.get(role.name))]
        ending = replace(ending, locked=locked)
    found = filter(ending.ends, server.sessions())
    return [one for one in found if not _feeds_standby(ending, previous, machine, one.slot)]


def _feeds_standby(ending: Ending, previous: Previous, machine: str, slot: str) -> bool:
    """Whether a standby reads that slot of the machine. Commits would wait if its session ended.

    Any client can choose a member's name and slot. But a slot has one reader, so the member's own
    word decides. A member that does not answer may lack the new password, and the next `up` asks
    it again. The other site gets that password only after this one.
    """
    scope = ending.target.scope
    if scope is None:
        return False
    if slot == SITE_SLOT:
        return scope.first.other_site is not None
    for name, member in scope.members.items():
        if slot == re.sub("[-.]", "_", member.name.lower()):
            with suppress(ClientError), connected(ending.target, name, previous) as standby:
                return standby.upstream() == (ending.peers[machine], slot)
            return True
    return False


def _look(ending: Ending, previous: Previous, machine: str) -> list[SessionSeen]:
    """The plan reports a server that does not answer."""
    with suppress(ClientError), connected(ending.target, machine, previous) as server:
        return _due(ending, previous, machine, server)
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
        consoles = _consoles(session, shown, ending)
        results += for_each(partial(_disconnect, session, ending, consoles), consoles).items()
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


def _disconnect(
    session: Session, ending: Ending, consoles: Mapping[str, Login], name: str
) -> int | PgsteadError:
    """PgBouncer, too, checks a login only at its start, and keeps an idle client for ever."""
    machine, login = session.machine(name), consoles[name]
    try:
        with pgbouncer.console(login) as console:
            count = console.disconnect(ending.pooled)
        if is_unreachable(session.stack.platform):
            return count
        left = close_clients(session.platform.reach(name), machine, login.port, ending.pooled)
    except PgsteadError as error:
        return error
    if left and ending.is_of_rotation:  # a role that may not log in gets no server
        clients = counted(left, "pooled client")
        return ClientError(f"cannot disconnect {clients}: stop and start that machine")
    return count


def _end_on(ending: Ending, previous: Previous, machine: str) -> int | PgsteadError:
    try:
        with connected(ending.target, machine, previous, CHANGE_SECONDS) as server:
            return _end(ending, previous, machine, server)
    except (ClientError, NotReady) as error:
        return error


def _end(ending: Ending, previous: Previous, machine: str, server: PostgresClient) -> int:
    """First the server has to refuse those logins, or their clients would just connect again."""
    if ending.issuer:  # Patroni has PostgreSQL read the authorities only in its next loop
        before = server.loaded_at()
        server.reload()
        wait(lambda: server.loaded_at() > before, deadline=SECONDS, what=f"a reload of {machine}")
    if not ending.follows and (ending.is_of_rotation or _due(ending, previous, machine, server)):
        what = f"{machine} to have the changed roles"
        wait(lambda: ending.is_in_effect(server.roles()), deadline=SECONDS, what=what)
    due = set(_due(ending, previous, machine, server))
    if due:
        server.end_sessions([one.pid for one in due])
        what = f"{counted(len(due), 'session')} on {machine} to end"
        wait(lambda: due.isdisjoint(server.sessions()), deadline=SECONDS, what=what)
    return len(due)
