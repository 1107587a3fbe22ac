"""The WAL archive as a survivor: how far it reaches, and how a member gets there."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from pgstead.agent.backups.timelines import TakenBackup, Timeline, is_cut_off, leads_to
from pgstead.agent.common.wal import WalEnd
from pgstead.clusters.backups import calls
from pgstead.clusters.backups.catalog import archived_timelines
from pgstead.clusters.backups.repositories import repositories_of
from pgstead.clusters.servers import StackView
from pgstead.errors import NotReady, PlatformError


@dataclass(frozen=True, slots=True)
class Archive:
    """What one repository has of the cluster with the identifier `system`.

    `line` is the last timeline of the cluster that has WAL there.
    """

    repository: str
    system: str
    segment_size: int
    backups: tuple[TakenBackup, ...]
    timelines: tuple[Timeline, ...]
    line: Timeline

    @property
    def end(self) -> WalEnd:
        return WalEnd(self.line.number, max((row.end for row in self.line.archived), default=0))

    def continues(self, own: WalEnd) -> bool:
        """Whether a standby whose WAL ends there can replay the rest."""
        return self._reaches_end(TakenBackup("", "", 0, 0, 0, 0, own.timeline, own.position))

    def usable_backups(self) -> list[TakenBackup]:
        """Those from which a recovery reaches the end, the newest first."""
        return [backup for backup in reversed(self.backups) if self._reaches_end(backup)]

    def _reaches_end(self, start: TakenBackup) -> bool:
        has_gap = is_cut_off([start], self.timelines, self.line.number)
        return leads_to(start, self.line) and not has_gap


@dataclass(frozen=True, slots=True)
class Archives:
    """The stack's repositories; for each that is `unreadable`, the reason."""

    readable: tuple[Archive, ...] = ()
    unreadable: tuple[str, ...] = ()

    @property
    def furthest(self) -> Archive | None:
        return max(self.readable, key=lambda archive: archive.end, default=None)

    @property
    def highest_timeline(self) -> int:
        return max((line.number for each in self.readable for line in each.timelines), default=0)


def read_archives(session: StackView, machine: str, last_timeline: float = inf) -> Archives:
    """As that machine sees them. No timeline after the `last_timeline` is the cluster's."""
    readable, unreadable = [], []
    for repository in repositories_of(session) if session.stack.backup else ():
        server = {"repository": repository}
        try:
            info = calls.ask(session, machine, "info", server=server)
            timelines = archived_timelines(session, machine, server)
        except (NotReady, PlatformError) as error:
            unreadable.append(error.message)
            continue
        own = (line for line in timelines if not line.stray and line.number <= last_timeline)
        line = [Timeline(1, 0.0), *(line for line in own if line.archived)][-1]
        backups = tuple(TakenBackup(**backup) for backup in info["taken"])
        readable.append(
            Archive(repository, info["name"], info["segment_size"], backups, timelines, line)
        )
    return Archives(tuple(readable), tuple(unreadable))
