"""Gets every commit of servers that are about to be removed into their backups."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from pgstead.agent.backups.repository_names import backups_title
from pgstead.clusters.backups import calls
from pgstead.engine.lost import CLUSTER
from pgstead.engine.plan import Action, Change, Plan
from pgstead.errors import NotReady, PlatformError
from pgstead.operations.lifecycle.power import stop_services
from pgstead.operations.session import Session, archives
from pgstead.parallel import side_by_side
from pgstead.spec.backup import Backup


def archive_before_removal(
    session: Session, made: Plan, warn: Callable[[tuple[str, ...]], None], *, deletes: bool
) -> None:
    """Archive, stop the servers, and archive what they took meanwhile.

    `warn` gets what the backups may lack, if possible before anything stops. Unless the command
    `deletes` the data, a cluster without a leader is left as it is.
    """
    members: dict[str, list[Change]] = defaultdict(list)
    for change in made.changes:
        if change.recorded and archives(change.recorded) and change.action is not Action.FORGET:
            members[change.recorded.place.get(CLUSTER, change.address)].append(change)
    clusters = [_LastWrites(session, changes, deletes=deletes) for changes in members.values()]
    for stage in (_LastWrites.flush, _LastWrites.finish):
        if warnings := tuple(warning for cluster in clusters for warning in stage(cluster)):
            warn(warnings)


class _LastWrites:
    """Those of one cluster or standalone server. Each stage returns its warnings."""

    def __init__(self, session: Session, members: list[Change], *, deletes: bool) -> None:
        self._session, self._deletes = session, deletes
        self._service = "postgres"
        if any(change.recorded and CLUSTER in change.recorded.place for change in members):
            self._service = "patroni"
        self._machines = {change.name for change in members}
        self._silent = {change.name for change in members if change.action is not Action.DELETE}
        self._primaries: set[str] = set()
        self._repositories = list((session.stack.backup or Backup()).of_each_repository())
        self._working: list[str] = []

    def flush(self) -> list[str]:
        warnings = []
        for repository in self._repositories:
            flush = partial(calls.archive_last_writes, self._session, repository=repository)
            leads, reasons = self._ask(flush, self._machines)
            self._primaries.update(filter(leads.get, leads))
            if reasons and not any(leads.values()):
                warnings.append(self._warning(max(reasons), repository))
            else:
                self._working.append(repository)
        if self._deletes and self._silent and not self._primaries:
            warnings.append(self._silence())
        return warnings

    def finish(self) -> list[str]:
        if not self._working or not (self._primaries or self._deletes):
            return []
        answering = self._machines - self._silent
        side_by_side(self._stop, sorted(answering - self._primaries))  # so that none takes over
        side_by_side(self._stop, sorted(answering & self._primaries))
        warnings = [
            self._warning(max(reasons), repository)
            for repository in self._working
            if (reasons := self._archive({"repository": repository}))
        ]
        return [*warnings, self._silence()] if answering & self._silent else warnings

    def _archive(self, server: Mapping[str, str]) -> list[str]:
        """Returns the reasons for which that has failed."""

        def call(verb: str, machine: str) -> Any:
            return calls.follow(self._session, machine, verb, what=calls.LAST_WAL, server=server)

        if not self._deletes:
            return self._ask(partial(call, "rest"), self._primaries)[1]
        ends, reasons = self._ask(partial(call, "end-server"), self._machines)
        if furthest := max(filter(ends.get, ends), key=ends.__getitem__, default=None):
            *_, was_primary = ends[furthest]
            # A standby's new timeline would hide commits that only two unseen members have.
            if was_primary or len(self._silent) + len(reasons) <= 1:
                reasons += self._ask(partial(call, "everything"), [furthest])[1]
        return reasons

    def _ask(
        self, call: Callable[[str], Any], machines: Iterable[str]
    ) -> tuple[dict[str, Any], list[str]]:
        """The answers by machine, and the reasons of the failures."""
        answers, reasons = {}, []

        def ask(machine: str) -> None:
            try:
                answers[machine] = call(machine)
            except NotReady as error:
                reasons.append(error.message)
            except PlatformError:
                self._silent.add(machine)

        side_by_side(ask, sorted({*machines} - self._silent))
        return answers, reasons

    def _stop(self, machine: str) -> None:
        with suppress(NotReady, PlatformError):  # the machine's program ends what still runs
            stop_services(self._session, machine, self._service)

    def _silence(self) -> str:
        silent = ", ".join(sorted(self._silent))
        return self._warning(f"no leader answers, and {silent} cannot be reached")

    def _warning(self, reason: str, repository: str = "") -> str:
        which = backups_title("the backups", repository if self._repositories[1:] else "")
        return f"{which} may lack the last writes: {reason}"
