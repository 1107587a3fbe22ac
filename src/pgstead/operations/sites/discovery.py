"""A stack's other site: find it, describe this one to it, and read what it says of itself.

Each state keeps a description of the other side (`modules.sites.Pairing`), so that all commands
work while that side is gone. `other_site` changes the other side.
"""

from __future__ import annotations

import os
import platform
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from pydantic import SecretStr

from pgstead import certificates, redaction, spec
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import PatroniScope, status_of, was_made
from pgstead.clusters.patroni import settings, slots
from pgstead.clusters.patroni.sites import follows
from pgstead.clusters.source import server as source_server
from pgstead.clusters.source.checks import other_processor
from pgstead.errors import ClientError, PgsteadError, Refused, StateError
from pgstead.membership import OWN_SLOTS, SITE_SLOT, OtherSite
from pgstead.modules.parts.postgresql import materials_key
from pgstead.modules.parts.software import numbers
from pgstead.modules.patroni_server.machine import DATA, FIRST_COPY, FOLDER
from pgstead.modules.sites import LIMIT, PASSWORD, Pairing, keep_pairing, pairing_of
from pgstead.operations.session import Session, open_session
from pgstead.parallel import first_answer
from pgstead.spec.follow import AT, Follow
from pgstead.spec.interpolation import NotHere
from pgstead.spec.source_url import SourceUrl, parse_url

OLDEST_PATRONI = (4, 1)
"""Before it, a cluster that follows would keep the other site's slot, and all WAL with it."""

_PREFIX_LENGTH = 48
"""PostgreSQL cuts the names of slots and of clients after 63 bytes."""


def follow_of(stack: spec.Stack) -> Follow | None:
    """What the stack file says to follow."""
    return (stack.cluster.postgres.follow or None) if stack.cluster else None


def stands_alone(stack: spec.Stack) -> bool:
    """Whether the stack file says `follow: false`."""
    return stack.cluster is not None and stack.cluster.postgres.follow is False


def resolved(stack: spec.Stack, key: str) -> str | None:
    """A key of `follow`, with what it reads from the environment or a file."""

    def refused(_: spec.Reference) -> Any:
        raise NotHere

    def text(value: object) -> str:
        return value.get_secret_value() if isinstance(value, SecretStr) else str(value)

    written = getattr(follow_of(stack), key, None)
    if written is None:
        return None
    return text(spec.interpolate(text(written), refused, stack.source, (*AT, key)))


def other_file(session: Session) -> Path | None:
    """The other site's stack file, which may be gone; None without one."""
    named = resolved(session.stack, "stack") or pairing_of(session.materials).file
    if named is None:
        return None
    found = session.file.resolve().parent / os.path.expanduser(named)  # noqa: PTH111 - never raises
    return Path(os.path.normpath(found))


def way_to(file: Path, start: Path) -> str:
    """The path of one stack file from the folder of another: both may move together."""
    return os.path.relpath(file.resolve(), start.resolve().parent)


@contextmanager
def open_other(session: Session, command: str | None = None) -> Iterator[Session]:
    """The other site's session, locked for a `command`.

    Raises `PgsteadError` if there is none, or its file or state is not here.
    """
    file = other_file(session)
    if file is None:
        raise StateError(f"{session.stack.name} has no other site with a stack file")
    with ExitStack() as closing:
        other = closing.enter_context(open_session(file))
        other.must_exist()
        if command is not None:  # only now: a lock would create a state where there is none
            closing.close()
            other = closing.enter_context(open_session(file, command=command))
        other.has_read_site = True
        yield other


def scope_of(session: Session) -> PatroniScope:
    """The Patroni cluster of a stack with `cluster`."""
    return session.groups_with_reach.patroni[session.stack.name]


def live_scope(session: Session) -> PatroniScope | None:
    """As `scope_of`, for questions to its servers: None on a platform that has none."""
    return session.live_groups.patroni.get(session.stack.name)


def is_new(session: Session) -> bool:
    """Whether the stack's cluster was never complete."""
    return not was_made(session.state.recorded().get(f"patroni.{session.stack.name}"))


def _follows(session: Session) -> bool | None:
    """Whether its cluster follows; None if there is nobody to ask."""
    scope = live_scope(session) if session.state.recorded() else None
    return follows(scope) if scope else None


def describe(session: Session) -> OtherSite:
    """This site as its stack file wants it, for the other one."""
    scope = scope_of(session)
    machines = [session.machine(name) for name in scope.members]
    parameters = settings.parameters(scope.first.settings)
    values = {PASSWORD + one.name: one.password for one in scope.access.roles if one.password}
    if withheld := session.blueprint.withheld.get(scope.name):
        values[PASSWORD + scope.access.superuser.name] = withheld
    for name, default in settings.PRIMARY_FIRST.items():
        values[LIMIT + name] = str(parameters.get(name, default))
    assert session.stack.cluster is not None  # noqa: S101 - it has the scope
    postgres = session.stack.cluster.postgres
    databases = [one for one in scope.access.databases if not one.drop]
    extensions = {*postgres.extensions, *(name for one in databases for name in one.extensions)}
    needs = {f"extension {name}" for name in extensions}
    needs |= {f"locale {one.locale}" for one in databases if one.locale}
    application = pairing_of(session.materials).application
    if not application or "application" in postgres.model_fields_set:
        application = (postgres.application.role, postgres.application.database)
    return OtherSite(
        session.stack.name,
        tuple(one.address for one in machines),
        scope.first.port,
        ca=scope.first.operator.ca,
        slot=SITE_SLOT,
        stack_id=session.state.stack_id,
        admitted=tuple(a for one in machines for a in (one.address, one.private_address) if a),
        major=machines[0].postgresql,
        locale=machines[0].locale,
        application=application,
        needs=tuple(sorted(needs)),
        values=values,
    )


def read_other(session: Session) -> None:
    """Bring the record of the other site up to date, in memory; once, before machines are built.

    Raises `SpecError` or `Refused` if the cluster cannot follow what its file names.
    """
    if session.has_read_site or session.stack.cluster is None:
        return
    session.has_read_site = True
    follow, pairing = follow_of(session.stack), pairing_of(session.materials)
    if follow is None and pairing.other is None:
        return
    _check_path(session)
    is_copy = follow is not None and not _has_data(session, pairing)
    if follow is not None and not (is_copy or pairing.prefix or pairing.other):
        pairing = replace(pairing, prefix=_prefix_on_machines(session))
        keep_pairing(session.materials, pairing)
    if url := source_url(session):
        if not (is_copy or pairing.prefix) or (pairing.other and pairing.other.stack_id):
            raise _not_empty(session)
        found: OtherSite | None = _of_url(session, url, None if is_copy else pairing.other)
        pairing = replace(pairing, file=None)
    else:
        found = _of_stack(session, pairing, is_copy=is_copy)
        if file := other_file(session):
            pairing = replace(pairing, file=way_to(file, session.file))
    if is_copy and found is not None:
        pairing = _as_copy(session, pairing, found)
    keep_pairing(session.materials, replace(pairing, other=found, is_declared=follow is not None))
    session.invalidate("machines")


def _check_path(session: Session) -> None:
    """Raise `SpecError` if `follow.stack` cannot be another stack's file."""
    named, file = resolved(session.stack, "stack"), other_file(session)
    if named is None or file is None:
        return
    if "://" in named or re.search("(?i)(password|pwd)=", named):
        words = 'is for the path of a stack file; write follow: {url: "${env:NAME}"} for a URL'
    elif os.path.realpath(file) == os.path.realpath(session.file):
        words = "names this file; give the path of the other site's stack file"
    elif os.path.isdir(file):  # noqa: PTH112 - never raises
        words = f"{file} is a folder; name the stack file in it"
    else:
        return
    raise session.stack.source.error((*AT, "stack"), words)


def _first_member(session: Session) -> str:
    return next(key for key, one in session.stack.modules.items() if one.source == "patroni-server")


def _has_data(session: Session, pairing: Pairing) -> bool:
    """Whether there is data, or was; a copy that was interrupted does not count."""
    if not is_new(session):
        return True
    if pairing.prefix and session.state.recorded():
        return False
    return session.read(_first_member(session), f"{DATA}/PG_VERSION") is not None


def _prefix(session: Session) -> str:
    return f"{session.stack.name[:_PREFIX_LENGTH]}-"


def _prefix_on_machines(session: Session) -> str:
    """The prefix of a cluster that began as a copy, and whose state was lost since."""
    member, prefix = _first_member(session), _prefix(session)
    identity = session.read(member, f"{FOLDER}/identity.yml") or ""
    return prefix if prefix + member in identity else ""


def _not_empty(session: Session) -> Refused:
    words = (
        f"{session.stack.name} has data of its own, and only a new cluster can begin to follow;"
        " nothing was changed"
    )
    return Refused(
        session.stack.source.line(AT, words),
        hint="remove `follow` and give it to a new stack; or delete this one's data first, with"
        f" `pgstead destroy {session.file} --delete-data`",
    )


def source_url(session: Session) -> SourceUrl | None:
    """What `follow.url` names, if the stack file has it. Raises `SpecError`."""
    url = resolved(session.stack, "url")
    if url is None:
        return None
    redaction.remember({url})
    ca = resolved(session.stack, "ca")
    if ca is not None:
        try:
            certificates.read(ca)
        except PgsteadError:
            words = 'must be a certificate in PEM, such as "${file:old-ca.crt}"'
            raise session.stack.source.error((*AT, "ca"), words) from None
    try:
        found = parse_url(url.strip(), ca)
    except ValueError as error:
        raise session.stack.source.error((*AT, "url"), str(error)) from None
    redaction.remember({found.password})
    return found


def url_to_copy(session: Session) -> SourceUrl | None:
    """The `source_url`, as long as the cluster has no data."""
    url = source_url(session)
    return None if url is None or _has_data(session, pairing_of(session.materials)) else url


def _of_url(session: Session, url: SourceUrl, known: OtherSite | None) -> OtherSite:
    """The PostgreSQL of a URL. It is asked only if nothing is `known`: later it may be gone."""
    major, locale = (known.major, known.locale) if known else source_server.version_and_locale(url)
    is_superusers = url.user == "postgres" and url.password
    return OtherSite(
        "the source",
        url.hosts,
        url.port,
        ca=url.ca,
        slot=f"{OWN_SLOTS}{session.stack.name[:_PREFIX_LENGTH].replace('-', '_')}",
        major=major,
        locale=locale,
        values={PASSWORD + url.user: url.password} if is_superusers else {},
        sslmode=url.sslmode,
        copy_methods=(FIRST_COPY,),
    )


def slot_left(source: OtherSite) -> str:
    """The warning for a URL's server on which pgstead cannot drop its slot."""
    drop = f"SELECT pg_drop_replication_slot('{source.slot}')"
    return f"if {source.name} still runs, it keeps WAL for this cluster until you run {drop} there"


def _of_stack(session: Session, pairing: Pairing, *, is_copy: bool) -> OtherSite | None:
    """The other stack as it is now, else as it was last seen; None if the two have parted."""
    known, is_named = pairing.other, follow_of(session.stack) is not None
    had_url = known is not None and not known.stack_id and not is_named
    if known and had_url and _follows(session):
        session.warn(slot_left(known))
    if had_url or stands_alone(session.stack):
        return None
    with ExitStack() as closing:
        try:
            other = closing.enter_context(open_other(session))
            theirs = pairing_of(other.materials)
        except PgsteadError as error:
            return _without(session, pairing, error, is_copy=is_copy)
        is_same = known is not None and known.stack_id == other.state.stack_id
        if not is_named and not is_same:
            gone = StateError(f"{other.file} is another stack now")
            return _without(session, pairing, gone, is_copy=False)
        if known and not is_copy and _have_parted(session, pairing, other, theirs):
            return None
        if is_copy or not is_same or theirs.other is None:
            _check_partner(session, other, theirs, is_copy=is_copy, is_known=is_same)
        if theirs.other is not None and theirs.published is not None:
            return theirs.published
        return known if is_same and not is_copy else describe(other)


def _have_parted(session: Session, pairing: Pairing, other: Session, theirs: Pairing) -> bool:
    """Whether the other stack refuses this one, or `follow` has left the only file that had it."""
    if stands_alone(other.stack):
        return True
    is_named = follow_of(session.stack) or follow_of(other.stack)
    return not is_named and (pairing.is_declared or theirs.other is None)


def _without(
    session: Session, pairing: Pairing, error: PgsteadError, *, is_copy: bool
) -> OtherSite | None:
    """What holds while the other stack cannot be opened."""
    source, is_named = session.stack.source, follow_of(session.stack) is not None
    if is_copy:
        words, hint = f"cannot follow that stack: {error.message}", error.hint
        with suppress(PgsteadError):
            if (file := other_file(session)) and resolved(spec.load(file), "stack"):
                hint = "its file has `follow`, too; remove that from the site that takes writes"
        raise source.error((*AT, "stack"), words, hint=hint)
    if is_named and not (pairing.prefix or pairing.other):
        raise _not_empty(session)
    if pairing.is_declared and not is_named:
        session.warn(
            f"the other site cannot be told ({error.message}): if it still runs, give it"
            " `follow: false`, or it keeps WAL for this one"
        )
        return None
    session.warn(
        f"the other site's stack cannot be read ({error.message}), so it learns of no change here;"
        " if it is gone for good, `follow: false` ends the pairing, and drops its slot"
    )
    return pairing.other


def _check_partner(
    session: Session, other: Session, theirs: Pairing, *, is_copy: bool, is_known: bool
) -> None:
    """Raise unless this stack can become the other site of that one."""
    if not (is_copy or is_known or theirs.prefix or pairing_of(session.materials).prefix):
        raise _not_empty(session)
    if words := _misfit(session, other, theirs):
        raise session.stack.source.error((*AT, "stack"), words)
    if not session.platform.has_servers:
        return
    other.use_running()
    scope = scope_of(other)
    if not is_copy:
        data = {_identifier(scope_of(session)), _identifier(scope)}
        if not is_known if None in data else len(data) > 1:
            raise _not_empty(session)
        return
    status = first_answer(status_of, scope.members)
    if status is None or follows(scope) is not False:
        words = f"{other.stack.name} takes no writes now, so nothing can be copied from it"
        hint = f"see `pgstead status {other.file}`"
        raise session.stack.source.error((*AT, "stack"), words, hint=hint)
    assert session.stack.cluster is not None  # noqa: S101 - it has `follow`
    for version in (status.version, session.stack.cluster.postgres.patroni_version):
        if version and numbers(version)[:2] < OLDEST_PATRONI:
            words = f"both sites need Patroni 4.1 or newer, not {version}"
            raise session.stack.source.error((*AT, "stack"), words)
    if words := other_processor(_ask_any(scope, source_server.processor_of), processor(session)):
        raise session.stack.source.error((*AT, "stack"), f"{other.stack.name} {words}")


def processor(session: Session) -> str | None:
    """That of the stack's PostgreSQL. A virtual machine cannot be asked before it exists."""
    from pgstead.platforms.hosts.platform import HostsPlatform  # noqa: PLC0415 - start-up time

    if isinstance(session.platform, HostsPlatform):
        return session.platform.systems.servers_architecture()
    return platform.machine() if session.platform.kind == "local" else None


def _misfit(session: Session, other: Session, theirs: Pairing) -> str | None:
    name, kinds = other.stack.name, {session.platform.kind, other.platform.kind}
    if other.stack.cluster is None:
        return f"{other.file} has `modules`, not `cluster`; follow it by its `url`"
    if name[:_PREFIX_LENGTH] == session.stack.name[:_PREFIX_LENGTH]:
        return f"the other site is called {name}, too; give this stack another `name`"
    if stands_alone(other.stack):
        return f"{other.file} says `follow: false`; remove that line"
    if theirs.other is not None and theirs.other.name != session.stack.name:
        return (
            f"{name} has another site already, {theirs.other.name}; destroy that one, or if it is"
            f" lost, run `pgstead up` once with `follow: false` in {other.file}"
        )
    if len(kinds) > 1 and not (session.stack.platform.is_remote and other.stack.platform.is_remote):
        return f"stacks on the platforms {' and '.join(sorted(kinds))} cannot reach each other"
    return None


def _identifier(scope: PatroniScope) -> int | None:
    """The number that a cluster's data got from initdb, and every copy shares."""
    query = "select system_identifier from pg_control_system()"
    return _ask_any(scope, lambda server: int(server.last_value(query)))


def _ask_any[T](scope: PatroniScope, ask: Callable[[PostgresClient], T]) -> T | None:
    for member in scope.members.values():
        with suppress(ClientError), slots.as_superuser(scope, member) as server:
            return ask(server)
    return None


def _as_copy(session: Session, pairing: Pairing, other: OtherSite) -> Pairing:
    """The record of a new cluster, which gets version, locale and application with the data."""
    assert session.stack.cluster is not None  # noqa: S101 - it has `follow`
    postgres = session.stack.cluster.postgres
    major = str(postgres.version).partition(".")[0] if postgres.version else None
    for key, own, theirs in (
        ("version", major, other.major),
        ("locale", postgres.locale, other.locale),
    ):
        if own and theirs and own != theirs:
            words = f"is {own}, but a copy of {other.name} has {theirs}; leave it out"
            raise session.stack.source.error((*AT[:-1], key), words)
    if other.major:
        session.materials.remember(materials_key(f"patroni.{session.stack.name}"), other.major)
    return replace(
        pairing, prefix=_prefix(session), locale=other.locale, application=other.application
    )


def inherit(session: Session) -> None:
    """While the cluster follows, take the other site's passwords and limits; in memory.

    Raises `SpecError` if a new cluster lacks what the other site's data needs.
    """
    if session.stack.cluster is None or pairing_of(session.materials) == Pairing():
        return
    session.settle_addresses()
    mine, pairing = describe(session), pairing_of(session.materials)
    other, following = pairing.other, _follows(session)
    if other is None:
        if following:
            session.warn(
                f"{mine.name} has no other site, and stays read-only with the data that it has:"
                f" `pgstead promote {session.file} --accept-loss` makes it take writes"
            )
        return
    is_copy = following is None and not session.state.recorded() and pairing.is_declared
    if not (following or is_copy or (following is None and is_new(session) and pairing.prefix)):
        return
    if lacking := ", ".join(sorted(set(other.needs) - set(mine.needs))):
        words = f"the data of {other.name} needs what this stack file lacks: {lacking}"
        hint = "copy `extensions` and `databases` from its stack file"
        if is_copy:
            raise session.stack.source.error(AT, words, hint=hint)
        session.warn(f"{words}; {hint}")
    differing = {key: one for key, one in other.values.items() if mine.values.get(key) != one}
    for key in differing:
        if _is_overruled(session, key, other, pairing):
            what = key.replace(PASSWORD, "the password of ").removeprefix(LIMIT)
            session.warn(f"{what} stays as it is at {other.name}, which leads: change it there")
    _take_over(session, differing)


def _take_over(session: Session, values: Mapping[str, str]) -> None:
    if values:
        pairing = pairing_of(session.materials)
        replaced = {key: one for key, one in pairing.replaced.items() if key not in values}
        inherited = {**pairing.inherited, **values}
        keep_pairing(session.materials, replace(pairing, inherited=inherited, replaced=replaced))
        session.invalidate("machines")


def stale_passwords(session: Session, other: Session) -> dict[str, str]:
    """By role, the passwords of the `other` site that this one lacks."""
    known, theirs = pairing_of(session.materials).other, pairing_of(other.materials).published
    if known is None or theirs is None or theirs.stack_id != known.stack_id:
        return {}
    return {
        key.removeprefix(PASSWORD): theirs.values[key]
        for key, own in describe(session).values.items()
        if key.startswith(PASSWORD) and theirs.values.get(key, own) != own
    }


def take_over_passwords(session: Session) -> tuple[str, ...]:
    """Keep the `stale_passwords` in the state, for the next `up`; gives their roles.

    There are none if the other site's state is not here.
    """
    stale: dict[str, str] = {}
    with suppress(PgsteadError), open_other(session) as other:
        stale = stale_passwords(session, other)
    if stale:
        _take_over(session, {PASSWORD + role: one for role, one in stale.items()})
        session.materials.save()
    return tuple(stale)


def _is_overruled(session: Session, key: str, other: OtherSite, pairing: Pairing) -> bool:
    """Whether a value differs because this stack's file asks for it."""
    assert session.stack.cluster is not None  # noqa: S101 - the caller looked
    if pairing.published is not None:
        return pairing.published.values.get(key) == other.values[key]
    return key.removeprefix(LIMIT) in session.stack.cluster.postgres.parameters


def publish(session: Session) -> None:
    """Record that the machines are as `describe` says; call it after a complete `up`."""
    pairing = pairing_of(session.materials)
    if session.stack.cluster is not None and pairing != Pairing():
        published = describe(session) if pairing.other else None
        file = pairing.file if pairing.other else None
        done = replace(pairing, published=published, file=file, is_applied=True)
        keep_pairing(session.materials, done)
        session.materials.save()
