"""Whose backups a restore reads: the running cluster's, another's, or a former repository's."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from pgstead.clusters.backups.calls import ask
from pgstead.clusters.backups.catalog import archived_timelines, taken_backups
from pgstead.clusters.backups.timelines import Timeline
from pgstead.clusters.servers import Servers
from pgstead.errors import NotReady
from pgstead.machine import File, path
from pgstead.modules.backups.pgbackrest import CONFIGURATION, NOTES
from pgstead.operations.backups import places
from pgstead.operations.session import Session

SOURCE = "source"
"""The note that names the cluster whose WAL a recovery fetches; `source.conf` says where it is."""

CONTINUES = f"{SOURCE}.continues"
"""The note that WAL which is missing there may be in the stack's own repository."""


@dataclass(frozen=True, slots=True)
class Source:
    """A cluster's `system` identifier, and the number of its `place` among those of the state.

    Without them it is the running cluster, and the repository in use. If it `continues`, that
    repository has the WAL that follows.
    """

    system: str | None = None
    place: int | None = None
    continues: bool = False


@contextmanager
def reading(
    session: Session, machine: str, target: Servers, source: Source
) -> Iterator[dict[str, str]]:
    """The settings with which the machine's backup program reads these backups."""
    stanza = {"stanza_of": source.system} if source.system else {}
    if source.place is None:
        yield stanza
        return
    place = places.remembered(session)[source.place]
    with places.lent(session, machine, place, places.folder_name(session, target)) as settings:
        yield settings | stanza | ({"then_conf": path(CONFIGURATION)} if source.continues else {})


def holding(
    session: Session, machine: str, target: Servers, source: Source, moment: float
) -> Source:
    """That source; or a former repository, if only that has a backup from before the moment."""

    def has_one(one: Source) -> bool:
        with reading(session, machine, target, one) as settings:
            return any(each.end <= moment for each in taken_backups(session, machine, settings))

    source = Source(source.system) if source.continues else source
    known = places.remembered(session)
    ended = sorted((one.until, number) for number, one in enumerate(known) if one.until)
    if source.place is not None or not ended or has_one(source):
        return source
    for _, number in reversed(ended):
        former = Source(source.system or ask(session, machine, "stanza"), number, continues=True)
        try:
            if has_one(former):
                return former
        except NotReady as error:
            words = f"earlier backups are in {known[number].address}, which cannot be read"
            raise NotReady(f"{words}: {error.message}", hint="nothing was stopped") from None
    return source


def about(session: Session, source: Source) -> tuple[str, ...]:
    """What the user should know of it, in sentences."""
    if source.place is None:
        return ()
    return (f"the backup is in {places.remembered(session)[source.place].address}",)


def timelines_in(
    session: Session, machine: str, settings: Mapping[str, str]
) -> tuple[Timeline, ...]:
    """The timelines that a recovery can follow, with the settings that `reading` gives."""
    found = archived_timelines(session, machine, settings)
    if "then_conf" not in settings:
        return found
    return joined(found, archived_timelines(session, machine, {"stanza_of": settings["stanza_of"]}))


def joined(earlier: Sequence[Timeline], later: Sequence[Timeline]) -> tuple[Timeline, ...]:
    """Two archives of one cluster as one. The earlier one knows when its timelines began."""
    found = {one.number: one for one in earlier}
    for one in later:
        known = found.get(one.number, replace(one, archived=()))
        rows = sorted((*known.archived, *one.archived), key=lambda row: row.begin)
        found[one.number] = replace(known, archived=tuple(rows))
    return tuple(found[number] for number in sorted(found))


def point_to(
    session: Session, machine: str, source: Source, place: places.Place | None, name: str
) -> None:
    """Have a recovery on that machine read the folder `name` of that place, or its own."""
    reach = session.platform.reach(machine)
    reach.run(("rm", "-f", *(path(f"{NOTES}/{one}") for one in (SOURCE, CONTINUES))))
    places.withdraw(session, machine, SOURCE)
    if source.system is None:
        return
    if place is not None:
        places.send(session, machine, place, name, SOURCE)
    if source.continues:
        reach.push(File(f"{NOTES}/{CONTINUES}", "", owner="postgres"))
    reach.push(File(f"{NOTES}/{SOURCE}", f"{source.system}\n", owner="postgres"))
