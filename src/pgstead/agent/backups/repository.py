"""The cluster's place in the repository: whether it is there, and how it is made."""

from __future__ import annotations

import fcntl
import os
import re
from contextlib import suppress

from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.mounts import fstab_mounts, is_below, mount_of


def check_answers(server: Server) -> None:
    """Raise `Failure` soon unless the repository is available.

    For use before what takes long: pgBackRest tells the reason only after four tries.
    """
    server.backrest("--io-timeout=3", "repo-ls", seconds=20)
    check_mounted(server)


def check_mounted(server: Server) -> None:
    """Raise `Failure` if a repository's folder is not on the file system where it belongs.

    That is where it was while it had the archive, and what /etc/fstab names. Below the mount point
    of a disk that is missing, another repository would begin on the disk of this machine.
    """
    if server.kind != "folder" or server.stanza_of:
        return
    folder = os.path.realpath(f"{server.place}/{server.cluster}")
    on = mount_of(folder)
    was = (read_text(server.note("mounted")) or "").rstrip("\n")
    if os.path.exists(f"{folder}/archive/{server.stanza()}/archive.info"):
        if was != on:
            with suppress(OSError):
                write_durably(server.note("mounted"), f"{on}\n")
        return
    for wanted in filter(None, (was, *fstab_mounts())):
        if is_below(folder, wanted) and not is_below(on, wanted):
            words = f"nothing is mounted on {wanted}, where the backups belong"
            raise Failure(words, kind="not mounted")


def archive_ids(server: Server, seconds: float = 20) -> list[str]:
    """The folders of the archive, such as `15-1`: one for each major version, the oldest first."""
    said = server.backrest("repo-ls", f"archive/{server.stanza()}", seconds=seconds)
    check_mounted(server)
    found = [one for one in said.split() if re.fullmatch(r"[0-9.]+-[0-9]+", one)]
    return sorted(found, key=lambda one: int(one.partition("-")[2]))


def prepare_stanza(server: Server) -> None:
    """Make the cluster's place in the repository: once, and again for another configuration.

    The archiver and a backup may both call this at once, so they take turns.
    """
    with open(server.note("preparing"), "a", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stanza, made = server.stanza(), server.age("ready")
        noted = (read_text(server.note("ready")) or "").strip()
        if made is None or noted != stanza or _is_newer(server.conf, server.note("ready")):
            check_answers(server)
            # A running backup holds pgBackRest's usual lock, and needs the archiver to end.
            server.backrest(f"--lock-path={server.note('locks')}", "--no-online", "stanza-create")
            server.touch("owed")
            write_durably(server.note("ready"), f"{stanza}\n")
        if server.age("owed") is not None:
            _archive_histories(server)
            server.forget("owed")


def _is_newer(one: str, other: str) -> bool:
    return os.stat(one).st_mtime_ns > os.stat(other).st_mtime_ns


def archived_histories(server: Server) -> list[str]:
    """The names of the timelines' history files in the archive."""
    for newest in archive_ids(server)[-1:]:
        folder = f"archive/{server.stanza()}/{newest}"
        return server.backrest("repo-ls", folder, "--filter=[.]history$", seconds=20).split()
    return []


def _archive_histories(server: Server) -> None:
    """Archive the history of earlier timelines, which may have begun without this repository.

    What the archive has stays as it is: the time of the file tells when its timeline began.
    """
    there = archived_histories(server)
    for name in sorted(os.listdir(f"{server.data}/pg_wal")):
        if name.endswith(".history") and name not in there:
            server.backrest("--no-archive-async", "archive-push", f"{server.data}/pg_wal/{name}")
