"""What a standby does with its WAL in a cluster that follows another site.

pgBackRest takes backups only of a primary. A site that has led has some, and its standby leader
archives on, so that every moment can be restored when it leads again. WAL that no backup leads to
is of no use, and nothing would ever expire it.
"""

from __future__ import annotations

import os
import re
import time

from pgstead.agent.backups.listing import GLANCE, list_archive, read_stanza
from pgstead.agent.backups.server import Server
from pgstead.agent.backups.timelines import Timeline, leads_to, read_history
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.wal import timeline_of
from pgstead.agent.daemon.member import Tls
from pgstead.agent.daemon.web import web_request


def relay_duty(server: Server, *, segment: str) -> str:
    """`push` the segment, `skip` it, or `keep` it until another member has archived it."""
    url, tls = server.api[0], Tls(*server.api[1:])
    config = web_request(f"{url}/config", tls)[1]
    if not isinstance(config, dict) or not config.get("standby_cluster"):
        server.forget("follows")
        return "keep"
    server.touch("follows")
    if not _continues_a_backup(server):
        write_durably(server.note("unneeded"), f"{segment[:8]}\n")
        return "skip"
    return "push" if web_request(f"{url}/standby-leader", tls)[0] == 200 else "keep"  # noqa: PLR2004


def _continues_a_backup(server: Server) -> bool:
    """Whether a backup within `keep` leads to this server's timeline.

    A site that went on writing by itself may have archived another timeline of the same number.
    """
    stanza = read_stanza(server)
    days = re.findall(r"^repo1-retention-full=(\d+)", read_text(server.conf) or "", re.MULTILINE)
    kept = [one for one in stanza.taken if time.time() - one.end < int(days[0]) * 86400]
    if not kept:
        return False
    own = {1: Timeline(1, 0.0)}
    for name in os.listdir(f"{server.data}/pg_wal"):
        if re.fullmatch(r"[0-9A-F]{8}\.history", name):
            text = read_text(f"{server.data}/pg_wal/{name}") or ""
            own[timeline_of(name)] = read_history(timeline_of(name), 0.0, text)
    line = own[max(own)]
    for one in list_archive(server, stanza, GLANCE).timelines:
        is_needed = one.number in (line.number, *line.left)
        if is_needed and one.left and one.left != own.get(one.number, one).left:
            return False
    return any(leads_to(one, line) for one in kept)
