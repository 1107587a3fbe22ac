"""What `plan` says and `up` checks when backups are set up, move to another repository, or end.

A running cluster is switched over only to a repository that all of its members can write to. An
`up` that leaves backups as they are asks nothing of the repository: it may have to repair a
cluster while that is unavailable.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import product
from typing import Any

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.agent.backups.storage import repository_options
from pgstead.clusters.backups.calls import Failed, archive_last_writes, ask
from pgstead.clusters.backups.catalog import servers
from pgstead.clusters.servers import Servers, every_server, leading
from pgstead.engine.plan import MACHINE, Action, Plan
from pgstead.errors import NotReady, PgsteadError, PlatformError, Refused
from pgstead.modules.backups.pgbackrest import ACCESS_FILES, CONFIGURATION, NOTES
from pgstead.operations.backups import places
from pgstead.operations.backups.places import Place
from pgstead.operations.session import Session, archives
from pgstead.parallel import for_each
from pgstead.spec.backup import repository_key
from pgstead.waiting import waiting_for


def explained(session: Session, plan: Plan) -> Plan:
    """The plan, with what becomes of the backups. Raises `Refused` for another key to them."""
    members = {f"{MACHINE}.{name}" for one in every_server(session) for name in one.machines}
    first = next((one for one in plan.pending if one.address in members), None)
    before = _former(session) if first else []
    if first is None or not before:
        return plan
    after = list(places.all_wanted(session).values())
    for old, new in product(before, after):
        changes_key = new.identity == old.identity and new.key != old.key
        if changes_key and old.systems and session.state.recorded():
            raise Refused(
                f"the backups in {old.address} are encrypted with another passwords.backup",
                hint="give it its former value, or name another repository for the new one",
            ).about("passwords.backup")
    return plan.with_reasons({first.address: tuple(_sentences(session, before, after))})


def _sentences(session: Session, before: Sequence[Place], after: Sequence[Place]) -> Iterator[str]:
    ended = [old for old in before if old.identity not in {new.identity for new in after}]
    added = [new for new in after if new.identity not in {old.identity for old in before}]
    for old, new in product(before, after):
        if old.identity == new.identity and new.days < old.days:
            yield (
                f"`keep` of {new.address} falls from {old.days} to {new.days} days: the next expiry"
                " deletes the older backups"
            )
    if not after:
        yield "backups end: no WAL is archived, and no backup is taken any more"
    for place in added:
        how = "the repository changes: WAL" if ended else "a repository is added: WAL also"
        yield f"{how} goes to {place.address}, and a full backup follows"
    for place in ended:
        yield f"the backups so far stay in {place.address}; they are not copied, and never expire"
    listed = f"`pgstead backups {session.file} --all` lists them"
    if not after:
        yield f"{listed}; the state keeps their key"
    elif ended:
        yield f"{listed}, and `pgstead restore --to` uses them for a moment before the change"


def _former(session: Session) -> list[Place]:
    """The places in use. For a stack of an earlier release, only its machines know the one."""
    if known := places.all_in_use(session):
        return known
    for address, recorded in session.state.recorded().items():
        if archives(recorded):
            with suppress(PlatformError):
                if found := _configured(session, address.removeprefix(f"{MACHINE}.")):
                    return [found]
    return []


def _configured(session: Session, machine: str) -> Place | None:
    reach = session.platform.reach(machine)
    options = repository_options(reach.read(CONFIGURATION) or "")
    if "path" not in options:
        return None
    how = ("type", "s3-", "sftp-", "storage-")
    access = {name: value for name, value in options.items() if name.startswith(how)}
    access |= {
        name: reach.read(file) or "" for name, file in ACCESS_FILES.items() if name in access
    }
    machines = tuple(name for one in every_server(session) for name in one.machines)
    folder = options["path"].rpartition("/")[0]
    place = Place(folder, access, options.get("cipher-pass", ""), checked=machines)
    wanted = places.wanted(session)
    if wanted is not None and wanted.identity == place.identity:  # a key that differs is drift
        place = replace(place, key=wanted.key)
    return replace(place, systems=tuple((reach.read(f"{NOTES}/stanza") or "").split()))


def prepare(session: Session, plan: Plan) -> None:
    """Before a plan is applied: try each new repository, and remember the former ones.

    Raises `NotReady` if a member that runs cannot write to a new one; nothing has changed then.
    """
    before, wanted = _former(session), places.all_wanted(session)
    after = [_prepared(session, plan, name, place, before) for name, place in wanted.items()]
    ended = [old for old in before if not any(map(old.is_same, after))]
    checked = {machine for place in after for machine in place.checked}
    for target in servers(session) if ended and after else ():
        if checked.intersection(target.machines):
            _archive_the_rest(session, target, (FIRST, SECOND)[: len(before)])
    if ended or after:
        places.remember(session, *(replace(old, until=time.time()) for old in ended), *after)


def _prepared(
    session: Session, plan: Plan, name: str, place: Place, before: Sequence[Place]
) -> Place:
    """What to remember of the place of the repository with that name."""
    same = next(filter(place.is_same, before), None)
    if same is not None and same.access == place.access:
        new = [one.address for one in plan.pending if one.action is Action.CREATE]
        checked = tuple(one for one in same.checked if f"{MACHINE}.{one}" not in new)
        return replace(same, checked=checked, days=place.days)
    checked = _try_first(session, plan, name, place, only_login=same is not None)
    known = next(filter(place.is_same, (*places.remembered(session), *before)), place)
    return replace(known, access=place.access, until=None, checked=checked, days=place.days)


def _try_first(
    session: Session, plan: Plan, name: str, place: Place, *, only_login: bool
) -> tuple[str, ...]:
    """The members that exist and can write there. Raises `NotReady` if one cannot.

    A new login to a repository that the former one cannot use either does no harm: `up` goes on
    with its repairs, and fails afterwards.
    """
    there = {one.address for one in plan.changes if one.action in (Action.NONE, Action.UPDATE)}
    checked: tuple[str, ...] = ()
    for target in servers(session):
        members = [one for one in _on(session, target) if f"{MACHINE}.{one}" in there]
        problems, good = _try_out(session, members, place)
        if problems and (not only_login or _try_out(session, members, name)[1]):
            hint = f"nothing was changed; correct `{repository_key(name)}`"
            raise _unwritable(place, problems, hint)
        checked += good
    return checked


def _archive_the_rest(session: Session, target: Servers, repositories: Sequence[str]) -> None:
    """So a former repository alone has every moment until now.

    If it is unavailable, what waits for it goes to the new one: a restore looks in both.
    """
    for name in repositories:
        with suppress(PgsteadError):
            archive_last_writes(session, leading(target), name)


def confirm(session: Session, plan: Plan) -> tuple[str, ...]:
    """After a plan was applied: try each repository from members that never did. Gives warnings.

    Raises `NotReady` if one cannot write to it, unless the others cannot either, which once could.
    """
    return tuple(
        warning
        for name, wanted in places.all_wanted(session).items()
        for place in filter(wanted.is_same, places.all_in_use(session))
        for warning in _confirmed(session, plan, name, place)
    )


def _confirmed(session: Session, plan: Plan, name: str, place: Place) -> Iterator[str]:
    away = {one.address for one in plan.left_out}
    has_two = len(places.all_in_use(session)) > 1
    for target in servers(session):
        members = [one for one in _on(session, target) if f"{MACHINE}.{one}" not in away]
        if set(members) <= set(place.checked):
            continue
        # One of two may have been lost together with all machines, and so have never been tried.
        once_could = not set(members).isdisjoint(place.checked) or (has_two and place.placeholders)
        problems, good = _try_out(session, members, name)
        place = replace(place, checked=tuple(sorted({*place.checked, *good})))
        places.remember(session, place)
        if not problems:
            continue
        without = "backups there" if has_two else "backups"
        hint = f"the servers run, but without {without}; correct that, and run `pgstead up` again"
        error = _unwritable(place, problems, hint)
        is_outage = once_could and not good and _UNSHARED not in error.message
        if not is_outage and not session.journal.filling.exists():
            raise error
        yield error.message


def _on(session: Session, target: Servers) -> list[str]:
    return [one for one in target.machines if session.machine(one).guest.running]


_UNSHARED = "the folder is not shared"


def _try_out(
    session: Session, machines: Sequence[str], where: Place | str
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Why machines cannot write there, and those that can; the others do not answer.

    Each writes a file, and one of them reads and deletes all. It is the name of a repository that
    they have, or a place that they do not use yet.
    """
    token, settings, problems = secrets.token_hex(4), dict[str, Mapping[str, str]](), {}

    def probe(machine: str, **request: Any) -> list[str] | None:
        try:
            if isinstance(where, str):
                settings[machine] = {"repository": where}
            elif machine not in settings:
                own = places.program_settings(session, machine)
                lent = places.lent(session, machine, where, own["cluster"])
                settings[machine] = own | lending.enter_context(lent)
            return list(ask(session, machine, "probe", server=settings[machine], **request))
        except Failed as error:
            problems[machine] = error.message.removeprefix(f"{machine}: ")
        except PlatformError:
            pass
        return None

    files = {one: f"probe-{token}-{one}" for one in machines}
    folders = [place.folder for place in places.all_wanted(session).values() if not place.access]
    others = folders if len(folders) > 1 else []  # a link or a second mount may join them
    with ExitStack() as lending, waiting_for("the members to try the repository", 300):
        answers = for_each(lambda one: probe(one, write=files[one], others=others), machines)
        wrote = [one for one in machines if answers[one] is not None]
        missing = probe(wrote[0], collect=[files[one] for one in wrote]) if wrote else []
        apart = [one for one in wrote if missing is None or files[one] in missing]
        for_each(lambda one: probe(one, collect=[files[one]]), apart)
    for one in apart if missing else ():
        problems[one] = f"{_UNSHARED}: {wrote[0]} does not see the file that {one} wrote there"
    return problems, tuple(one for one in wrote if one not in apart)


def _unwritable(place: Place, problems: Mapping[str, str], hint: str) -> PgsteadError:
    alike: dict[str, list[str]] = {}
    for machine, words in sorted(problems.items()):
        alike.setdefault(words, []).append(machine)
    lines = "".join(f"\n  {', '.join(machines)}: {words}" for words, machines in alike.items())
    return NotReady(f"the backup repository {place.address} cannot be written:{lines}", hint=hint)
