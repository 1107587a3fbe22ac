"""Removes the backups and the WAL that no moment within `keep` needs."""

from __future__ import annotations

import time
from dataclasses import asdict

from pgstead.agent.backups.due import FailedBackup
from pgstead.agent.backups.listing import read_stanza
from pgstead.agent.backups.records import last_record, note_record
from pgstead.agent.backups.server import Failure, Server, checked
from pgstead.agent.backups.watch import Watch

LOCKED = 50
"""pgBackRest's exit code while a backup or an expiry runs on this machine."""


def expire_backups(server: Server) -> None:
    """Record how it went, and raise no `Failure`: the backups that stay are as good as before."""
    began, last = time.time(), last_record(server, None, "expiry")
    try:
        last = last_record(server, read_stanza(server, server.patience), "expiry")
        _expire(server)
        if last.get("said"):
            # pgBackRest removes WAL only in the run that takes a full backup off its list.
            fulls = sum(
                taken.kind == "full" for taken in read_stanza(server, server.patience).taken
            )
            _expire(server, f"--repo1-retention-archive={fulls or 1}")
    except Failure as error:
        if error.kind != str(LOCKED):
            now, count = time.time(), last.get("count", 0) + 1
            failed = FailedBackup(now, error.message, "expiry", now - began, count)
            note_record(server, "expiry", asdict(failed))
    else:
        note_record(server, "expiry", {"at": time.time(), "said": ""})


def _expire(server: Server, *options: str) -> None:
    words = server.backrest_words(*options, "expire")
    done = Watch(server).run(words, lambda: "removing old backups")
    checked(done, kind=str(done.returncode))
