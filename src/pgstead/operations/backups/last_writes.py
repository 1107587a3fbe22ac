"""Gets every commit of servers that are about to be deleted into their backups."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import product

from pgstead.agent.backups.repository_names import backups_title
from pgstead.clusters.backups import calls
from pgstead.engine.plan import Action, Plan
from pgstead.engine.resource import Recorded
from pgstead.errors import NotReady, PlatformError
from pgstead.operations.power import stop_recorded_server
from pgstead.operations.session import Session, archives
from pgstead.parallel import side_by_side
from pgstead.spec.backup import Backup


def archive_before_deletion(session: Session, made: Plan) -> tuple[str, ...]:
    """Archive, stop the servers, and archive what they took meanwhile. Gives warnings."""
    repositories = list((session.stack.backup or Backup()).of_each_repository())
    deleted = (change for change in made.pending if change.action is Action.DELETE)
    servers = {
        change.name: change.recorded
        for change in deleted
        if change.recorded and archives(change.recorded)
    }
    primaries: set[str] = set()
    failures: dict[str, str] = {}

    def archive(repository: str, machine: str) -> None:
        try:
            if calls.archive_last_writes(session, machine, repository):
                primaries.add(machine)
        except calls.Failed as error:
            failures[repository] = max(failures.get(repository, ""), error.message)
        except PlatformError:  # a machine that is down has none
            pass

    for repository in repositories:
        side_by_side(partial(archive, repository), list(servers))
    if primaries and (working := [name for name in repositories if name not in failures]):
        failures |= _stop_and_archive(session, servers, primaries, working)
    return tuple(
        f"{backups_title('the backups', name if repositories[1:] else '')} may lack the last"
        f" writes: {failures[name]}"
        for name in repositories
        if name in failures
    )


def _stop_and_archive(
    session: Session,
    servers: Mapping[str, Recorded],
    primaries: Collection[str],
    repositories: Sequence[str],
) -> dict[str, str]:
    """Standbys stop first, so that none takes over. Gives the failures, by repository."""

    def stop_standby(machine: str) -> None:
        with suppress(NotReady, PlatformError):
            stop_recorded_server(session, servers[machine])

    side_by_side(stop_standby, sorted(servers.keys() - primaries))
    failures = {}
    for machine, repository in product(sorted(primaries), repositories):
        try:
            stop_recorded_server(session, servers[machine])
            server = {"repository": repository}
            calls.follow(session, machine, "rest", what=calls.LAST_WAL, server=server)
        except (NotReady, PlatformError) as error:
            failures[repository] = error.message
    return failures
