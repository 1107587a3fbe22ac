"""Rebuild a lost state from the machines, and from the newest stored state that can be found.

The new state is a draft in memory: nothing is written before the user has agreed to it. No machine
is changed, except that new SSH keys, if asked for, are installed first.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pgstead import spec
from pgstead.engine.compare import make_plan
from pgstead.engine.plan import MACHINE
from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown
from pgstead.engine.secrets.keys import passing_key
from pgstead.engine.secrets.materials import RECOVERY
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.export import (
    PASSPHRASE,
    check_empty,
    given_passphrases,
    put_content,
    read_export,
    read_passphrase,
)
from pgstead.engine.state.lock import lock
from pgstead.engine.state.sharing import needs_passphrase, passphrase_in_content
from pgstead.engine.state.snapshot import take_snapshot
from pgstead.engine.state.store import draft, open_state, url_of
from pgstead.errors import NeedsPassphrase, PgsteadError, Refused, StateError
from pgstead.operations.backups import inventory
from pgstead.operations.common.platforms import spare
from pgstead.operations.planning.patroni_release import remember_patroni
from pgstead.operations.planning.tuning import measure
from pgstead.operations.session import Session
from pgstead.operations.state.location import sharing_of
from pgstead.operations.state.recover_secrets import enter, recover, renewable
from pgstead.operations.state.stored_state import latest, opened
from pgstead.platforms.base import Found
from pgstead.platforms.hosts.deployment import check_port_offset
from pgstead.spec.hosts import HostsPlatform as HostsSettings

MACHINES, REPOSITORY, EXPORT = "the machines", "the backup repository", "the export"

Content = Mapping[str, Any]
"""A stored state, as `engine.state.snapshot.take_snapshot` gave it."""


@dataclass(frozen=True, slots=True)
class Adoptee:
    """A resource of the new state.

    `where` is where a machine was found; empty for resources inside machines. `note` says what is
    unusual about it, if anything.
    """

    address: str
    where: str = ""
    note: str = ""


@dataclass(frozen=True, slots=True)
class Adoption:
    """The rebuilt state; `summary` is what the next `up` would do, in one line."""

    name: str
    stack_id: str
    resources: tuple[Adoptee, ...]
    warnings: tuple[str, ...]
    summary: str
    written: bool = False
    taken_from: str = ""
    """Where the stored state was, in words; empty without one."""


@dataclass(frozen=True, slots=True)
class Chosen:
    """A stack's machines, and its id if the platform knows it."""

    stack_id: str | None
    machines: tuple[Found, ...]


@dataclass(frozen=True)
class Source:
    """What the state is rebuilt from: the machines, and a file of `state export` if there is one.

    `stack_id` picks one of several stacks with the same name. With `ssh_user`, the machines get new
    SSH keys first, by the user's own ssh as that user (`platforms.guests.ssh`). Stored states
    that the passphrase does not open are an error, except `without_passphrase`.
    """

    export: Path | None = None
    passphrase_file: Path | None = None
    stack_id: str | None = None
    ssh_user: str | None = None
    without_passphrase: bool = False


def adopt(
    file: Path, source: Source, accept: Callable[[Adoption], bool], *, dry_run: bool = False
) -> Adoption:
    """Rebuild a stack's state, if `accept` agrees to the result.

    Raises `StateError` if there is a state already, or nothing to adopt, and `Refused` if keys or
    passwords are missing that cannot be replaced.
    """
    stack = spec.load(file)
    url = url_of(stack.state.url, file, stack.name)
    _check_lost(url, stack.name)
    content = _exported(stack.name, source)
    found = _choose(_look(stack, file), content, source.stack_id, file, stack.name)
    if isinstance(stack.platform, HostsSettings):
        with stack.located():
            check_port_offset(stack.platform, (machine.place for machine in found.machines))
    stored, unread = _stored(stack, file, found, source, content)
    content = latest(stored.values()) if stored else None
    taken_from = next((place for place, one in stored.items() if one is content), "")
    with _drafted(file, stack, content, found, ssh_user=source.ssh_user) as session:
        made = _fill(session, found, exported=content is not None)
        made = replace(made, warnings=(*unread, *made.warnings), taken_from=taken_from)
        if dry_run or not accept(made):
            return made
        _write(url, session, stored.get(MACHINES, {}).get("shared"))
    return replace(made, written=True)


def _stored(
    stack: spec.Stack, file: Path, found: Chosen, source: Source, exported: Content | None
) -> tuple[dict[str, Content], list[str]]:
    """The stack's stored states, by where they are; and why places could not be read."""
    given = (
        read_passphrase(source.passphrase_file),
        passphrase_in_content(exported) if exported else None,
        stack.password(RECOVERY),
    )
    passphrases = (*filter(None, given), *given_passphrases())
    stored: dict[str, Content] = {}
    unread, locked = [], False
    for place, read in ((MACHINES, _on_machines), (REPOSITORY, _in_repository)):
        try:
            content = read(stack, file, found, passphrases)
        except NeedsPassphrase:
            locked = True
        except PgsteadError as error:
            unread.append(f"no state could be read from {place}: {error.message}")
        else:
            stored |= {place: content} if content else {}
    stored |= {EXPORT: exported} if exported else {}
    if locked and not stored and not source.without_passphrase and source.ssh_user is None:
        needed = needs_passphrase(stack.name, tried=bool(passphrases))
        needed.hint = (
            f"set {PASSPHRASE}, or add --passphrase-file FILE. If nobody has it any more, add"
            " --without-passphrase: applications then get new passwords"
        )
        raise needed
    return stored, unread


def _on_machines(
    stack: spec.Stack, file: Path, found: Chosen, passphrases: tuple[str, ...]
) -> Content | None:
    with closing(draft(stack.name, found.stack_id)) as state:
        sharing = sharing_of(stack, file, state, passphrases=passphrases)
        content = sharing.stored() if sharing and sharing.look() else None
    return content if content and found.stack_id in (None, content["stack_id"]) else None


def _in_repository(
    stack: spec.Stack, file: Path, found: Chosen, passphrases: tuple[str, ...]
) -> Content | None:
    if stack.backup is None:
        return None
    with _of_found(file, stack, None, found) as session:
        texts = inventory.stored_states(session) if session.platform.has_servers else []
    contents = (opened(text, stack.name, one) for text in texts for one in passphrases)
    own = [one for one in contents if one and found.stack_id in (None, one["stack_id"])]
    if texts and not own:
        raise needs_passphrase(stack.name, tried=bool(passphrases))
    return latest(own) if own else None


def _check_lost(url: str, name: str) -> None:
    """Raise `StateError` if there is a state: an existing one is never replaced."""
    with closing(open_state(url, name, create=False)) as state:
        try:
            check_empty(state)
        except StateError as error:
            hint = "no need to adopt: run `pgstead plan` to see what it contains"
            raise StateError(error.message, hint=hint) from None


def _exported(name: str, source: Source) -> Mapping[str, Any] | None:
    if source.export is None:
        return None
    passphrase = read_passphrase(source.passphrase_file)
    return read_export(source.export, name, passphrase=passphrase)


def _look(stack: spec.Stack, file: Path) -> tuple[Found, ...]:
    """All machines of stacks with this name, whatever their id."""
    with closing(draft(stack.name)) as state:
        return Session(file, stack, state, keys=passing_key(state.stack_id)).platform.found()


def _choose(
    found: tuple[Found, ...],
    content: Mapping[str, Any] | None,
    wanted: str | None,
    file: Path,
    name: str,
) -> Chosen:
    """Pick the stack that is meant. Raises `StateError` if there is none, or several."""
    ids = sorted({one.stack_id for one in found if one.stack_id})
    exported = str(content["stack_id"]) if content else None
    if not found:
        raise StateError(
            f"found no machines of a stack called {name!r}",
            hint=f"`pgstead up {file}` creates it, and uses existing data again",
        )
    chosen = exported or wanted or (ids[0] if len(ids) == 1 else None)
    if chosen is None and ids:
        raise StateError(
            f"there are {len(ids)} stacks called {name!r}: {_told(found)}",
            hint="choose one with --id ID",
        )
    if ids and chosen not in ids:
        raise StateError(
            f"found no machine of the stack {name!r} with the id {chosen}: {_told(found)}",
            hint="use the export of this stack" if exported else "use one of these ids",
        )
    return Chosen(chosen, tuple(one for one in found if one.stack_id in ("", chosen)))


def _told(found: tuple[Found, ...]) -> str:
    by_id: dict[str, list[str]] = {}
    for one in found:
        by_id.setdefault(one.stack_id, []).append(one.machine)
    return "; ".join(f"{stack_id} has {', '.join(them)}" for stack_id, them in by_id.items())


def _write(url: str, session: Session, version: str | None) -> None:
    """Save the draft as the stack's state. Raises `StateError` if there is one by now.

    It succeeds the `version` that was read from the machines; without one, it replaces theirs.
    """
    state, stack = session.state, session.stack
    state.end_apply(state.begin_apply("adopt"), "done", f"{len(state.recorded())} resources")
    shares = stack.can_share_state and stack.state.shared is not False
    if shares:
        session.materials.password(RECOVERY, *given_passphrases()[:1])
        session.materials.save()
    content = take_snapshot(state, Vault(state, session.keys).load()) | {"journal": state.journal()}
    with closing(open_state(url, state.stack, create=True)) as target:
        with lock(target, "adopt"):
            check_empty(target)
            put_content(target, {**content, "shared": (version or "") if shares else None})
        if sharing := sharing_of(stack, session.file, target, replaces=version is None):
            target.locking = sharing
            with lock(target, "adopt"):
                sharing.begin()


@contextmanager
def _drafted(
    file: Path,
    stack: spec.Stack,
    content: Mapping[str, Any] | None,
    found: Chosen,
    *,
    ssh_user: str | None = None,
) -> Iterator[Session]:
    """As `_of_found`; without a stored state, keys and passwords are read from the machines."""
    with _of_found(file, stack, content, found) as session:
        if ssh_user is not None:
            enter(session, ssh_user)
        yield session if content is not None else recover(session)


@contextmanager
def _of_found(
    file: Path, stack: spec.Stack, content: Content | None, found: Chosen
) -> Iterator[Session]:
    """A session with a draft state in memory: what was stored, and all machines that were found."""
    with closing(draft(stack.name, found.stack_id)) as state:
        keys = passing_key(state.stack_id)
        if content is not None:
            put_content(state, content, keys)
        known = state.recorded()
        for one in found.machines:
            state.record(_as_found(one, known.get(f"{MACHINE}.{one.machine}")))
        session = Session(file, stack, state, keys=keys)
        for one in found.machines:
            if one.address:
                session.materials.address(one.machine, one.address)
        yield session


def _as_found(one: Found, known: Recorded | None) -> Recorded:
    """The first record of a machine: only where it is."""
    if known is not None:
        return replace(known, place={**known.place, **one.place})
    address = f"{MACHINE}.{one.machine}"
    return Recorded(address, MACHINE, {}, place=one.place, holds_data=one.holds_data)


def _fill(session: Session, found: Chosen, *, exported: bool) -> Adoption:
    """Complete the draft with what is seen on the machines, and with all keys and passwords."""
    measure(session)
    remember_patroni(session)
    desired = {resource.address: resource for resource in session.desired}
    made = session.materials.made()
    others = frozenset[str]() if exported else renewable(session)
    if not exported:
        _check_replaceable(set(made) - others - spare(session.stack))
    session.materials.save()
    observed = session.observe()
    known = session.state.recorded()
    for address, resource in desired.items():
        record = _as_seen(resource, known.get(address), observed.get(address))
        if record is not None:
            session.state.record(record)
    recorded = session.state.recorded()
    plan = make_plan(desired.values(), recorded, observed)
    return Adoption(
        session.stack.name,
        session.state.stack_id,
        tuple(_rows(recorded, desired, observed, found)),
        (*session.warnings, *_made_anew(made, others, exported=exported)),
        plan.summary,
    )


def _as_seen(
    resource: Resource, known: Recorded | None, observed: Observed | None
) -> Recorded | None:
    """Record an existing resource as it was seen.

    One that is gone or cannot be seen stays as it was exported; None if it was not exported either.
    """
    if not isinstance(observed, Present):
        return known
    before = known.values if known else {}
    seen = {key: each for key, each in observed.values.items() if not isinstance(each, Unknown)}
    kept = {key: before[key] for key in resource.attributes if key in before}
    return Recorded(
        resource.address,
        resource.kind,
        {**kept, **seen},
        status=known.status if known else "ready",
        after=resource.after,
        place={**(known.place if known else {}), **resource.place},
        holds_data=resource.holds_data,
        only_copy=resource.only_copy,
    )


def _rows(
    recorded: Mapping[str, Recorded],
    desired: Mapping[str, Resource],
    observed: Mapping[str, Observed],
    found: Chosen,
) -> Iterator[Adoptee]:
    where = {f"{MACHINE}.{one.machine}": one.where for one in found.machines}
    for address in recorded:
        seen = observed.get(address)
        note = seen.reason if isinstance(seen, Unknown) else ""
        if seen is None and address not in where:
            note = "is in the stored state, but no longer exists"
        elif address not in desired:
            note = "is not in the stack file: the next `up` will remove it"
        yield Adoptee(address, where.get(address, ""), note)


def _made_anew(made: Collection[str], others: Collection[str], *, exported: bool) -> Iterator[str]:
    if replaced := [name for name in made if name in others]:
        yield (
            f"lost, and replaced by the next `up`; their users will need the new ones:"
            f" {_named(replaced)}"
        )
    if rest := [name for name in made if name not in others]:
        where = "not in the stored state" if exported else "lost, but not in use"
        yield f"{where}, so they will be created again: {_named(rest)}"


def _named(materials: Iterable[str]) -> str:
    """Names for the user: `authority/shop` is the certificate authority `shop`."""
    kinds = {"authority": "certificate authority", "password": "password"}
    split = (name.partition("/") for name in materials)
    return ", ".join(f"{kinds[kind]} {name!r}" for kind, _, name in split)


def _check_replaceable(lost: Collection[str]) -> None:
    """Raise `Refused` if a key or password was lost that cannot be replaced."""
    if not lost:
        return
    raise Refused(
        "the machines are running, but keys or passwords to manage them were lost with the state:"
        f" {_named(sorted(lost))}",
        hint="add --export FILE with a backup made by `pgstead state export`. Without a backup,"
        " write those that you still have into the stack file (certificate_authorities,"
        " passwords). If you can log in by ssh, --ssh-user NAME gives the machines new SSH keys."
        " Nothing was changed, and the machines keep running",
    )
