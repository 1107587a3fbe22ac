"""What `plan`, `up`, `promote` and `destroy` do about the PostgreSQL that `follow.url` names."""

from __future__ import annotations

import json
import platform
from contextlib import suppress

from pgstead.clusters.promotion import PatroniSite
from pgstead.clusters.source import server
from pgstead.clusters.source.checks import Follower, Obstacle, findings
from pgstead.clusters.source.shutdown import Shutdown
from pgstead.errors import ClientError, PgsteadError, PlatformError, Refused, StateError
from pgstead.modules.sites import pairing_of
from pgstead.operations.session import Session
from pgstead.operations.sites import discovery
from pgstead.spec.follow import AT

_LACKED = "source_logins"
"""Among the materials: what `server.undo` takes."""


def check(session: Session) -> None:
    """Before a stack's first `up`, warn of what differs at the source. Raises `Refused`."""
    url = None if session.state.recorded() else discovery.url_to_copy(session)
    if url is None:
        return
    found = findings(server.read(url), _follower(session))
    if obstacles := [one for one in found if isinstance(one, Obstacle)]:
        words = f"cannot follow {url} yet:" + "".join(f"\n- {one}" for one in obstacles)
        raise Refused(session.stack.source.line((*AT, "url"), words), hint="Nothing was changed.")
    for one in found:
        session.warn(one)
    if not url.ca:
        session.warn(
            "without `follow.ca`, replication verifies no certificate, also between the members,"
            " until `follow` leaves the file"
        )


def prepare(session: Session) -> None:
    """Give the source what a new cluster needs to copy it."""
    if url := discovery.url_to_copy(session):
        follower = _follower(session)
        missing = server.lacking(url, follower.logins)
        logins = [one for one in follower.logins if one.name in missing]
        lacked = _lacked(session) | {one.name: (missing[one.name], one.password) for one in logins}
        session.materials.remember(_LACKED, json.dumps(lacked))
        session.materials.save()  # the source must not get a password that is not kept
        server.prepare(url, logins, follower.slot)


def _lacked(session: Session) -> dict[str, tuple[bool, str]]:
    return dict(json.loads(session.materials.recall(_LACKED) or "{}"))


def plan_shutdown(session: Session, here: PatroniSite) -> tuple[Shutdown | None, tuple[str, ...]]:
    """How `promote` stops the source, or None if the user has to; and what the user should know.

    Raises `Refused` or `NotReady` if it must not be stopped now.
    """
    url, other = discovery.source_url(session), here.scope.first.other_site
    why = "the stack file has no `follow.url`"
    if url and other and other.slot:
        try:
            found = Shutdown.planned(here, here.system(), url, other.slot)
            return found, tuple(found.risks()) if found.primaries else ()
        except ClientError as error:
            why = error.message
    by_hand = (
        f"pgstead cannot stop the source ({why}). Stop all its servers yourself once the command"
        " waits for that: `patronictl pause --wait` if it has Patroni, then `pg_ctl stop -m fast`,"
        " on standbys first"
    )
    return None, (by_hand,)


def after_promotion(session: Session, shutdown: Shutdown | None) -> tuple[str, ...]:
    """What is left to do once the cluster has taken the source's place."""
    servers = shutdown.servers.values() if shutdown else ()
    told = [f"remove `follow`, and run `pgstead up {session.file}`: that applies the file's roles"]
    if any(one.paused for one in servers):
        told.append("never resume the source's Patroni: it would take writes again")
    elif not (shutdown and shutdown.primaries):
        told.append("keep the source stopped: it may take writes again")
    return tuple(told)


def release(session: Session, *, delete_data: bool) -> tuple[str, ...]:
    """Undo `prepare` once the copy is deleted; gives what is left to do."""
    try:
        other = pairing_of(session.materials).other if session.state.materials() else None
    except StateError:  # the machines of a state whose key is lost can be removed, too
        return ()
    if other is None or other.stack_id or other.slot is None:
        return ()
    with suppress(PgsteadError):
        if delete_data and (url := discovery.source_url(session)):
            server.undo(url, other.slot, _lacked(session))
            return ()
    return (discovery.slot_left(other),)


def _follower(session: Session) -> Follower:
    scope = discovery.scope_of(session)
    machines = [session.machine(name) for name in scope.members]
    settings = next(one for one in session.blueprint.servers if one.machine in scope.members)
    locales = (machines[0].locale, *(one.locale for one in scope.access.databases if not one.drop))
    other = scope.first.other_site
    assert other is not None and other.slot is not None  # noqa: S101, PT018 - it has `follow.url`
    return Follower(
        settings.major,
        settings.parameters,
        [one for one in scope.access.roles if not one.drop],
        other.slot,
        [one.address for one in machines],
        [one for one in locales if one],
        settings.extensions,
        _libc(session, machines[0].name),
        rewinds=len(other.hosts) > 1,
        processor=discovery.processor(session),
    )


def _libc(session: Session, machine: str) -> str | None:
    """A virtual machine cannot be asked before it exists."""
    if session.platform.kind == "local":
        return platform.libc_ver()[1] or None
    if session.platform.kind == "hosts":
        with suppress(PlatformError):
            said = session.platform.reach(machine).run(["getconf", "GNU_LIBC_VERSION"]).stdout
            return said.removeprefix("glibc").strip() or None
    return None
