"""Bring a standby to the end of the WAL archive, before `pgstead failover` promotes it.

A standby on the archive's line replays it. One that has left that line, as a former leader has, is
restored from a backup, since pg_rewind needs a server to read from.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from pgstead import agent
from pgstead.agent.backups.repository_names import FIRST
from pgstead.agent.common.wal import WalEnd, format_lsn, segment_at
from pgstead.agent.patroni.skipped_timelines import PLACEHOLDER
from pgstead.clusters import work
from pgstead.clusters.backups import calls
from pgstead.clusters.backups.archive_end import Archive
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni.succession import read_report, read_succession
from pgstead.errors import ClientError, NotReady
from pgstead.machine import path
from pgstead.modules.backups.pgbackrest import SCRIPT
from pgstead.operations.backups.restore import push_passwords
from pgstead.operations.backups.take import only_target
from pgstead.operations.lifecycle.power import start_servers, stop_servers
from pgstead.operations.session import Session
from pgstead.platforms.base import KEPT, stamp
from pgstead.reach.base import as_user
from pgstead.waiting import wait

_STALLED_SECONDS = 120.0
"""A standby that has refused its leader leaves the archive alone for a minute."""

_HINT = "nobody was promoted; run `pgstead failover` again, with --no-replay to go without that WAL"


@dataclass(frozen=True, slots=True)
class Replaying:
    """A member that is being restored. The last four fields are those of `RestoreRequest`.

    There are no `labels` once the restored data is in place.
    """

    scope: str
    machine: str
    repository: str
    labels: tuple[str, ...]
    timeline: str
    wal: int
    keep: str


def replay_archive(
    session: Session,
    scope: PatroniScope,
    machine: str,
    own: WalEnd,
    archive: Archive,
    *,
    say: Callable[[str], None],
) -> None:
    """For a member whose WAL ends at `own`. No member may be promoted meanwhile."""
    if archive.continues(own):
        say(f"replay the archive on {machine}")
        _follow(session, scope, machine, own, archive)
        return
    session.journal.must_not_restore(machine)
    backups, end = archive.usable_backups(), archive.end
    labels, wal = tuple(backup.label for backup in backups), end.position - backups[0].first
    session.journal.replaying.write(
        Replaying(
            scope.name, machine, archive.repository, labels, str(end.timeline), wal, KEPT + stamp()
        )
    )
    finish_restore(session, say)


def _follow(
    session: Session, scope: PatroniScope, machine: str, own: WalEnd, archive: Archive
) -> None:
    """Where the last record ends is not known, but a promotion first replays all of pg_wal."""
    size, end = archive.segment_size, archive.end
    last = WalEnd(end.timeline, end.position - size)
    # The lowest history comes last, since it makes PostgreSQL see the others.
    histories = (f"{number:08X}.history" for number in range(end.timeline, own.timeline, -1))
    settings = (path(SCRIPT), scope.folders[machine].path, archive.repository or FIRST, PLACEHOLDER)
    argv = agent.command(
        "backups/follow-archive.sh", *settings, segment_at(*last, size), *histories
    )
    done = session.platform.reach(machine).run(as_user("postgres", argv), timeout=600)
    done.check(f"{machine} cannot read the archive", error=NotReady, hint=_HINT)

    def advanced() -> WalEnd | None:
        report = read_report(scope.members[machine])
        return report.end if report and report.end > own else None

    while own < last:
        what = f"{machine} to replay the archive up to {format_lsn(end.position)}"
        own = wait(advanced, deadline=_STALLED_SECONDS, what=what, interval=(1, 2), hint=_HINT)


def finish_restore(session: Session, say: Callable[[str], None]) -> None:
    """Carry out the restore in the journal, if there is one; the member is then a standby again."""
    planned = session.journal.replaying.load()
    if planned is None:
        return
    scope, machine = session.groups_with_reach.patroni[planned.scope], planned.machine
    follow = partial(calls.follow, session, machine, server={"repository": planned.repository})
    request = {name: getattr(planned, name) for name in ("labels", "timeline", "wal", "keep")}
    if planned.labels:
        say(f"restore {machine} to the end of the archive")
        try:
            follow("restore", what="the backup to be copied", target={}, **request)
            stop_servers(session, machine, "patroni")
            for verb in ("recover", "replace"):
                push_passwords(session, only_target(session, scope.name), machine)
                follow(verb, what="the archive to be replayed", target={}, **request)
        except NotReady as error:
            follow("back", what="the copy to be removed", keep=planned.keep)
            start_servers(session, machine, "patroni")
            session.journal.replaying.clear()
            raise NotReady(f"the archive was not replayed: {error.message}", hint=_HINT) from error
        session.journal.replaying.write(replace(planned, labels=()))
    for place in calls.ask(session, machine, "confirm", keep=planned.keep)["kept"]:
        say(f"Old data kept on {machine}: {place}; delete it when you no longer need it")
    follow("clean", what="files to be removed")
    start_servers(session, machine, "patroni")
    session.journal.replaying.clear()
    wait(
        lambda: read_succession(session.groups, scope).is_ready(scope.members[machine].name),
        deadline=_STALLED_SECONDS,
        what=f"{machine} to start",
        progress=work.of_scope(scope),
        despite=ClientError,
    )
