"""The cluster's own line of timelines, which restores and the restore test follow.

It ends with the highest timeline in the archive, unless that one is *stray*: a server began it
beside the leader, for example by `pg_promote()`. Only the leader can tell, so it records such
timelines in the repository, where a restore finds them after the cluster is lost.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace

from pgstead.agent.backups.listing import read_stanza, stray_timelines
from pgstead.agent.backups.records import note_record, store_records
from pgstead.agent.backups.repository import archived_histories, archived_history
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.wal import timeline_of


def record_strays(server: Server, *, up_to: int) -> None:
    """Record that the timelines above this server's are stray.

    The caller has seen timeline `up_to` in the archive, and *after* that, that this server leads.
    """
    own = timeline_of(server.sql("SELECT pg_walfile_name(pg_current_wal_lsn())"))
    stanza = read_stanza(server)
    earlier = (number for number in stray_timelines(server, stanza) if number < own)
    strays = [*earlier, *range(own + 1, up_to + 1)]
    said = f"the cluster is on timeline {own}"
    note_record(server, "strays", {"at": time.time(), "said": said, "timelines": strays})
    store_records(server, stanza)


def newest_timelines(server: Server) -> tuple[int, int]:
    """The last timeline of the own line, and the highest of all, in the repositories that are read.

    PostgreSQL's own `latest` would stop at a number that was skipped, and follow a stray timeline.
    """
    readers = [replace(server, conf=conf) for conf in (server.conf, server.then_conf) if conf]
    files = [
        (number, path, reader)
        for reader in readers
        for number, path in archived_histories(reader).items()
    ]
    files.sort(key=lambda file: file[0], reverse=True)
    strays: list[int] = []
    for reader in readers if files else ():
        with suppress(Failure):  # a repository whose backups are damaged may still give its WAL
            strays += stray_timelines(reader, read_stanza(reader, server.patience))
    begun = (
        number
        for number, path, reader in files
        if number not in strays and archived_history(reader, path)
    )
    return next(begun, 1), files[0][0] if files else 1
