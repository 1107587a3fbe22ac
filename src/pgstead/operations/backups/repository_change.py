"""What `plan` says and `up` checks when backups are set up, move to another repository, or end.

A running cluster is switched over only to a repository that all of its members can write to. An
`up` that leaves backups as they are asks nothing of the repository: it may have to repair a
cluster while that is unavailable.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Any

from pgstead.agent.backups.storage import repository_options
from pgstead.clusters.backups.calls import Failed, ask
from pgstead.clusters.backups.catalog import servers
from pgstead.clusters.servers import Servers, every_server, leading
from pgstead.engine.plan import MACHINE, Action, Plan
from pgstead.errors import NotReady, PgsteadError, PlatformError, Refused
from pgstead.modules.backups.pgbackrest import ACCESS_FILES, CONFIGURATION, NOTES
from pgstead.operations.backups import places
from pgstead.operations.backups.places import Place
from pgstead.operations.backups.restore_plan import Wanted, flush
from pgstead.operations.session import Session, archives
from pgstead.parallel import together
from pgstead.waiting import waiting_for


def explained(session: Session, plan: Plan) -> Plan:
    """The plan, with what becomes of the backups. Raises `Refused` for another key to them."""
    members = {f"{MACHINE}.{name}" for one in every_server(session) for name in one.machines}
    first = next((one for one in plan.pending if one.address in members), None)
    before = _former(session) if first else None
    if first is None or before is None:
        return plan
    after = places.wanted(session)
    if after is not None and after.identity == before.identity:
        if after.key != before.key and before.systems and session.state.recorded():
            raise Refused(
                f"the backups in {before.address} are encrypted with another passwords.backup",
                hint="give it its former value, or name another repository for the new one",
            ).about("passwords.backup")
        return plan
    told = replace(first, reasons=(*first.reasons, *_sentences(session, before, after)))
    return replace(plan, changes=tuple(told if one is first else one for one in plan.changes))


def _sentences(session: Session, before: Place, after: Place | None) -> Iterator[str]:
    if after is None:
        yield "backups end: no WAL is archived, and no backup is taken any more"
    else:
        yield f"the repository changes: WAL goes to {after.address}, and a full backup follows"
    yield f"the backups so far stay in {before.address}; they are not copied, and never expire"
    listed = f"`pgstead backups {session.file} --all` lists them"
    if after is None:
        yield f"{listed}; the state keeps their key"
    else:
        yield f"{listed}, and `pgstead restore --to` uses them for a moment before the change"


def _former(session: Session) -> Place | None:
    """The place in use. For a stack of an earlier release, only its machines know it."""
    if known := places.in_use(session):
        return known
    for address, recorded in session.state.recorded().items():
        if archives(recorded):
            with suppress(PlatformError):
                if found := _configured(session, address.removeprefix(f"{MACHINE}.")):
                    return found
    return None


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
    """Before a plan is applied: try a new repository, and remember the former one.

    Raises `NotReady` if a member that runs cannot write to it; nothing has changed then.
    """
    before, after = _former(session), places.wanted(session)
    if after is None:
        if before is not None:
            places.remember(session, replace(before, until=time.time()))
        return
    stays = before is not None and before.is_same(after)
    if before is not None and stays and before.access == after.access:
        new = [one.address for one in plan.pending if one.action is Action.CREATE]
        checked = tuple(one for one in before.checked if f"{MACHINE}.{one}" not in new)
        places.remember(session, replace(before, checked=checked))
        return
    checked = _try_first(session, plan, after, only_login=stays)
    known = [*places.remembered(session), *filter(None, [before])]
    after = replace(next(filter(after.is_same, known), after), access=after.access, until=None)
    ended = []
    if before is not None and not stays:
        for target in (one for one in servers(session) if set(one.machines) & set(checked)):
            _archive_the_rest(session, target)
        ended.append(replace(before, until=time.time()))
    places.remember(session, *ended, replace(after, checked=checked))


def _try_first(session: Session, plan: Plan, place: Place, *, only_login: bool) -> tuple[str, ...]:
    """The members that exist and can write there. Raises `NotReady` if one cannot.

    A new login to a repository that the former one cannot use either does no harm: `up` goes on
    with its repairs, and fails afterwards.
    """
    there = {one.address for one in plan.changes if one.action in (Action.NONE, Action.UPDATE)}
    checked: tuple[str, ...] = ()
    for target in servers(session):
        members = [one for one in _on(session, target) if f"{MACHINE}.{one}" in there]
        problems, good = _try_out(session, members, place)
        if problems and (not only_login or _try_out(session, members, None)[1]):
            raise _unwritable(place, problems, "nothing was changed; correct `backup.repository`")
        checked += good
    return checked


def _archive_the_rest(session: Session, target: Servers) -> None:
    """So the former repository alone has every moment until now.

    If it is unavailable, what waits for it goes to the new one: a restore looks in both.
    """
    with suppress(PgsteadError):
        ask(session, leading(target), "probe")
        flush(session, target, Wanted(moment=time.time()))


def confirm(session: Session, plan: Plan) -> tuple[str, ...]:
    """After a plan was applied: try the repository from members that never did. Gives warnings.

    Raises `NotReady` if one cannot write to it, unless the others cannot either, which once could.
    """
    place = places.in_use(session)
    if place is None or session.stack.backup is None:
        return ()
    away = {one.address for one in plan.left_out}
    warnings = []
    for target in servers(session):
        members = [one for one in _on(session, target) if f"{MACHINE}.{one}" not in away]
        if set(members) <= set(place.checked):
            continue
        once_could = not set(members).isdisjoint(place.checked)
        problems, good = _try_out(session, members, None)
        place = replace(place, checked=tuple(sorted({*place.checked, *good})))
        places.remember(session, place)
        if not problems:
            continue
        hint = "the servers run, but without backups; correct that, and run `pgstead up` again"
        error = _unwritable(place, problems, hint)
        is_outage = once_could and not good and _UNSHARED not in error.message
        if not is_outage and not session.filling.exists():
            raise error
        warnings.append(error.message)
    return tuple(warnings)


def _on(session: Session, target: Servers) -> list[str]:
    return [one for one in target.machines if session.machine(one).guest.running]


_UNSHARED = "the folder is not shared"


def _try_out(
    session: Session, machines: Sequence[str], other: Place | None
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Why machines cannot write there, and those that can; the others do not answer.

    Each writes a file, and one of them reads and deletes all. `other` is a place that they do not
    use yet.
    """
    token, settings, problems = secrets.token_hex(4), dict[str, Mapping[str, str]](), {}

    def probe(machine: str, **request: Any) -> list[str] | None:
        try:
            if other is not None and machine not in settings:
                own = places.program_settings(session, machine)
                lent = places.lent(session, machine, other, own["cluster"])
                settings[machine] = own | lending.enter_context(lent)
            return list(ask(session, machine, "probe", server=settings.get(machine), **request))
        except Failed as error:
            problems[machine] = error.message.removeprefix(f"{machine}: ")
        except PlatformError:
            pass
        return None

    def each(work: Callable[[str], list[str] | None], some: Sequence[str]) -> list[str]:
        answers = together(work, {one: one for one in some})
        return [one for one in some if answers[one] is not None]

    files = {one: f"probe-{token}-{one}" for one in machines}
    with ExitStack() as lending, waiting_for("the members to try the repository", 300):
        wrote = each(lambda one: probe(one, write=files[one]), machines)
        missing = probe(wrote[0], collect=[files[one] for one in wrote]) if wrote else []
        apart = [one for one in wrote if missing is None or files[one] in missing]
        each(lambda one: probe(one, collect=[files[one]]), apart)
    for one in apart if missing else ():
        problems[one] = f"{_UNSHARED}: {wrote[0]} does not see the file that {one} wrote there"
    return problems, tuple(one for one in wrote if one not in apart)


def _unwritable(place: Place, problems: Mapping[str, str], hint: str) -> PgsteadError:
    alike: dict[str, list[str]] = {}
    for machine, words in sorted(problems.items()):
        alike.setdefault(words, []).append(machine)
    lines = "".join(f"\n  {', '.join(machines)}: {words}" for words, machines in alike.items())
    return NotReady(f"the backup repository {place.address} cannot be written:{lines}", hint=hint)
