"""Gets the last commits of a server that no longer runs into the archive.

The archive takes only whole segments. So PostgreSQL recovers the data in single-user mode, in which
no client can write, and completes the last segment as it ends. A standby begins a timeline for it.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from pathlib import Path

from pgstead.agent.backups.archive import check_takes_wal, is_archived
from pgstead.agent.backups.copies import stop_leftover
from pgstead.agent.backups.listing import waiting_files
from pgstead.agent.backups.own_line import newest_timelines
from pgstead.agent.backups.server import Failure, Server, checked, run_tool
from pgstead.agent.backups.watch import Watch
from pgstead.agent.common.files import read_text
from pgstead.agent.common.wal import parse_lsn, segment_begin, timeline_of
from pgstead.agent.patroni.discarded_wal import written_segments
from pgstead.agent.patroni.skipped_timelines import newest_history, write_placeholders


def archive_rest(server: Server) -> None:
    """Archive what a leader has left when it stopped: it does not wait long for a repository.

    Raises `Failure` unless one of those that the recovery reads has taken all of it.
    """
    if os.path.exists(f"{server.data}/standby.signal"):
        return
    reasons = {}
    for each in server.repositories():
        try:
            _archive_waiting(each)
        except Failure as error:
            reasons[each.repository] = error.message
    if server.repository in reasons and not (server.then_conf and len(reasons) == 1):
        raise Failure(f"the last writes cannot be archived: {'; '.join(reasons.values())}")


def _archive_waiting(server: Server) -> None:
    for name in sorted(waiting_files(server)):
        check_takes_wal(server)
        words = ["/bin/sh", server.script, "push", f"pg_wal/{name}"]
        checked(Watch(server).run(words, lambda: "archiving the last WAL", folder=server.data))


def end_server(server: Server) -> tuple[int, int, bool] | None:
    """Returns its last timeline, the position of its last record, and whether it was a primary.

    None if it has nothing for the archive: it is behind that, on a stray timeline, without data, or
    at a site that follows another.
    """
    stop_leftover(server.data)  # its shutdown is slow, or its Patroni was paused
    segments = written_segments(server.data)
    config = json.loads(read_text(f"{server.data}/patroni.dynamic.json") or "{}")
    if not segments or config.get("standby_cluster"):
        return None
    last, (own_line, highest) = segments[-1], newest_timelines(server)
    timeline = timeline_of(last.name)
    if (timeline != own_line and timeline <= highest) or is_archived(server, last.name):
        return None
    dump = run_tool([server.program("pg_waldump"), str(last)], server.environment()).stdout
    records = re.findall(r"^rmgr: .*?, lsn: (\w+/\w+),", dump, re.MULTILINE)
    position = parse_lsn(records[-1]) if records else segment_begin(last.name, last.stat().st_size)
    return timeline, position, not _is_standby(server)


def archive_everything(server: Server) -> None:
    """After `end_server`, and only for data that is about to be deleted. Raises `Failure`."""
    if _is_standby(server) or server.control().get("Database cluster state") != "shut down":
        _recover_alone(server)
    waiting = [name for name in waiting_files(server) if "." not in name]
    _archive_waiting(server)
    if waiting and not is_archived(server, max(waiting)):
        raise Failure(f"the WAL segment {max(waiting)} was dropped, and is not in the archive")


def _is_standby(server: Server) -> bool:
    return any(Path(server.data, f"{kind}.signal").exists() for kind in ("standby", "recovery"))


def _recover_alone(server: Server) -> None:
    options = re.findall(r' "(.*?)"(?= "|$)', read_text(f"{server.data}/postmaster.opts") or "")
    if _is_standby(server):
        timeline = timeline_of(written_segments(server.data)[-1].name)
        highest = max(newest_history(server.data), newest_timelines(server)[1])
        write_placeholders(server.data, timeline, highest)
        with suppress(FileNotFoundError):
            os.rename(f"{server.data}/standby.signal", f"{server.data}/recovery.signal")
        options += [f"--recovery_target_timeline={timeline}", "--restore_command=exit 1"]
    argv = [server.program("postgres"), "--single", "-D", server.data, *options, "postgres"]
    checked(Watch(server).run(argv, lambda: "replaying its WAL"))
