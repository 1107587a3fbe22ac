"""Whose backups a restore reads: the running cluster's, another's, or a former repository's."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import inf

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.clusters.backups.calls import ask
from pgstead.clusters.backups.catalog import archived_timelines, taken_backups
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.backups.timelines import TakenBackup, Timeline
from pgstead.clusters.servers import Servers
from pgstead.errors import NotReady, PgsteadError, Refused, SpecError
from pgstead.machine import File, path
from pgstead.modules.backups.pgbackrest import CONFIGURATION, NOTES, configuration_of
from pgstead.operations.backups import places
from pgstead.operations.session import Session
from pgstead.parallel import for_each
from pgstead.reach.base import as_user

SOURCE = "source"
"""The note that names the cluster whose WAL a recovery fetches; `source.conf` says where it is."""

CONTINUES = f"{SOURCE}.continues"
"""The note that WAL which is missing there may be in the stack's own repository."""

SOURCE_THEN = f"{SOURCE}-then"
"""How a copy beside its original reaches the other one of the original's two repositories."""


@dataclass(frozen=True, slots=True)
class Source:
    """A cluster's `system` identifier, and the number of its `place` among those of the state.

    Without them it is the running cluster, and the repository in use. If it `continues`, that
    repository has the WAL that follows. A `place` may also be one of the stack's two repositories:
    then it `continues` in the other one, or else is read alone.
    """

    system: str | None = None
    place: int | None = None
    continues: bool = False


def repositories_read(session: Session, source: Source) -> list[str]:
    """Which of a stack's two repositories the source reads, the one with the backups first."""
    numbers = places.both_in_use(session)
    own = numbers.get(FIRST) if source.place is None else source.place
    names = sorted(numbers, key=lambda name: numbers[name] != own)
    return names[: 2 if source.continues else 1] if own in numbers.values() else []


def own_settings(session: Session, source: Source) -> dict[str, str]:
    """The backup program's settings for reading the stack's repositories of this source."""
    names = repositories_read(session, source)
    then = {"then_conf": path(configuration_of(names[1]))} if names[1:] else {}
    return {"repository": names[0], **then} if names else {}


def only_in(session: Session, source: Source, repository: str) -> Source:
    """The same cluster in the `first` or `second` repository alone."""
    repositories_of(session, repository)
    if numbers := places.both_in_use(session):
        return Source(source.system, numbers[repository])
    if repository != FIRST:
        raise SpecError(f"the {repository} repository is not set up yet", hint="run `pgstead up`")
    return source


@contextmanager
def reading(
    session: Session, machine: str, target: Servers, source: Source
) -> Iterator[dict[str, str]]:
    """The settings with which the machine's backup program reads these backups."""
    stanza = {"stanza_of": source.system} if source.system else {}
    if source.place is None or repositories_read(session, source):
        yield stanza | own_settings(session, source)
        return
    place = places.remembered(session)[source.place]
    with places.lent(session, machine, place, places.folder_name(session, target)) as settings:
        yield settings | stanza | ({"then_conf": path(CONFIGURATION)} if source.continues else {})


def candidates(
    session: Session, machine: str, target: Servers, source: Source, moment: float
) -> tuple[list[Source], dict[str, PgsteadError]]:
    """The sources to try in turn for a moment, and why a repository of two cannot be read."""
    names = repositories_read(session, source)
    if not names:
        return [source_with_backup(session, machine, target, source, moment)], {}
    if source.place is not None and not source.continues:
        return [source], {}
    errors: dict[str, PgsteadError] = {}
    stanza = {"stanza_of": source.system} if source.system else {}

    def taken_in(name: str) -> tuple[TakenBackup, ...]:
        try:
            return taken_backups(session, machine, {"repository": name, **stanza})
        except (NotReady, Refused) as error:
            errors[name] = error
            return ()

    names = repositories_read(session, replace(source, continues=True))
    taken = for_each(taken_in, names)
    has_backup = any(backup.end <= moment for backups in taken.values() for backup in backups)
    if not has_backup and (former := _former_with_backup(session, machine, target, source, moment)):
        return [former], errors
    joins = all(taken.values())
    numbers: dict[str, int | None] = {
        **places.both_in_use(session),
        **({FIRST: None} if joins else {}),
    }
    return [Source(source.system, numbers[n], joins) for n in names if n not in errors], errors


def source_with_backup(
    session: Session, machine: str, target: Servers, source: Source, moment: float
) -> Source:
    """That source; or a former repository, if only that has a backup from before the moment."""
    source = Source(source.system) if source.continues else source
    has_former = any(place.until for place in places.remembered(session))
    if source.place is not None or not has_former:
        return source
    if _has_backup(session, machine, target, source, moment):
        return source
    return _former_with_backup(session, machine, target, source, moment) or source


def _has_backup(
    session: Session, machine: str, target: Servers, source: Source, moment: float
) -> bool:
    with reading(session, machine, target, source) as settings:
        return any(backup.end <= moment for backup in taken_backups(session, machine, settings))


def _former_with_backup(
    session: Session, machine: str, target: Servers, source: Source, moment: float
) -> Source | None:
    """The last of the former repositories that has a backup from before the moment."""
    known = places.remembered(session)
    ended = sorted((place.until, number) for number, place in enumerate(known) if place.until)
    for _, number in reversed(ended):
        former = Source(source.system or ask(session, machine, "stanza"), number, continues=True)
        try:
            if _has_backup(session, machine, target, former, moment):
                return former
        except NotReady as error:
            message = f"earlier backups are in {known[number].address}, which cannot be read"
            raise NotReady(f"{message}: {error.message}", hint="nothing was stopped") from None
    return None


def source_notes(session: Session, source: Source) -> tuple[str, ...]:
    """Sentences that tell the user which repository is read, unless it is the usual one."""
    if source.place is None:
        return ()
    address = places.remembered(session)[source.place].address
    if len(repositories_read(session, source)) == 1:
        return (f"only {address} is read: what the other repository alone has is not restored",)
    return (f"the backup is in {address}",)


def timelines_in(
    session: Session, machine: str, settings: Mapping[str, str]
) -> tuple[Timeline, ...]:
    """The timelines that a recovery can follow, with the settings that `reading` gives."""
    timelines = archived_timelines(session, machine, settings)
    if "then_conf" not in settings:
        return timelines
    return merge_timelines(timelines, archived_timelines(session, machine, continuation(settings)))


def continuation(settings: Mapping[str, str]) -> dict[str, str]:
    """The settings that read the repository of `then_conf`."""
    stanza = {"stanza_of": settings["stanza_of"]} if "stanza_of" in settings else {}
    return {"repository": SECOND if settings.get("repository") == FIRST else FIRST, **stanza}


def merge_timelines(earlier: Sequence[Timeline], later: Sequence[Timeline]) -> tuple[Timeline, ...]:
    """Two archives of one cluster as one. A timeline began when either one got its history."""
    by_number = {timeline.number: timeline for timeline in earlier}
    for timeline in later:
        known = by_number.get(timeline.number, replace(timeline, archived=()))
        rows = sorted((*known.archived, *timeline.archived), key=lambda row: row.begin)
        first = min(known, timeline, key=lambda line: line.since or inf)
        by_number[timeline.number] = replace(
            first, archived=tuple(rows), stray=known.stray or timeline.stray
        )
    return tuple(by_number[number] for number in sorted(by_number))


def point_to(
    session: Session, machine: str, source: Source, place: places.Place | None, name: str
) -> None:
    """Have a recovery on that machine read the folder `name` of that place, or its own."""
    reach = session.platform.reach(machine)
    notes = (path(f"{NOTES}/{note}") for note in (SOURCE, CONTINUES))
    reach.run(as_user("postgres", ("rm", "-f", *notes)))
    for note in (SOURCE, SOURCE_THEN):
        places.withdraw(session, machine, note)
    if source.system is None:
        return
    if place is not None:
        places.send(session, machine, place, name, SOURCE)
    if source.continues:
        reach.push(File(f"{NOTES}/{CONTINUES}", "", owner="postgres"))
    reach.push(File(f"{NOTES}/{SOURCE}", f"{source.system}\n", owner="postgres"))
