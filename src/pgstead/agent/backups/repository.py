"""The cluster's place in the repository: whether it is there, and how it is made."""

from __future__ import annotations

import fcntl
import os
import re
from contextlib import suppress

from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.mounts import fstab_mounts, is_below, mount_of
from pgstead.agent.common.wal import timeline_ends, timeline_of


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


def prepare_stanza(server: Server, *, histories: bool = False) -> None:
    """Make the cluster's place in the repository: once, and again for another configuration.

    The archiver and a backup may both call this at once, so they take turns. The `histories` of
    timelines are archived too, if they are asked for or still owed.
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
        if histories or server.age("owed") is not None:
            _archive_histories(server)
            server.forget("owed")


def _is_newer(one: str, other: str) -> bool:
    return os.stat(one).st_mtime_ns > os.stat(other).st_mtime_ns


def _archive_entries(server: Server) -> list[tuple[int, str]]:
    """The timeline and the path of each history file and each folder of WAL."""
    for newest in archive_ids(server)[-1:]:
        folder = f"archive/{server.stanza()}/{newest}"
        names = server.backrest("repo-ls", folder, "--filter=^[0-9A-F]{8}", seconds=20).split()
        return [(timeline_of(name), f"{folder}/{name}") for name in names]
    return []


def archived_histories(server: Server) -> dict[int, str]:
    """The paths of the history files in the archive, by timeline."""
    return {number: path for number, path in _archive_entries(server) if path.endswith(".history")}


def archived_history(server: Server, path: str) -> dict[int, int]:
    """Where the timeline left its ancestors. It is empty for a number that was skipped."""
    return timeline_ends(server.backrest("repo-get", path, seconds=20))


def is_number_taken(server: Server, name: str) -> bool:
    """Whether the archive has another timeline under the number of that file of WAL."""
    return name[:8] in (read_text(server.note("taken")) or "")


def _archive_histories(server: Server) -> None:
    """Archive the histories that the repository lacks. pgBackRest would overwrite the others.

    The placeholders of skipped numbers go too, which keeps a late promotion out of the archive.
    Histories that have expired do not: the time of a file tells when its timeline began.
    """
    wal, entries = f"{server.data}/pg_wal", _archive_entries(server)
    there = {number: path for number, path in entries if path.endswith(".history")}
    own = {
        timeline_of(name): timeline_ends(read_text(f"{wal}/{name}") or "")
        for name in os.listdir(wal)
        if re.fullmatch(r"[0-9A-F]{8}\.history", name)
    }
    current = max(filter(own.get, own), default=1)
    statuses = os.listdir(f"{wal}/archive_status")
    unarchived = {current, *(timeline_of(name) for name in statuses if name.endswith(".ready"))}
    taken = []
    for number in filter(own.get, unarchived & there.keys()):
        ends = archived_history(server, there[number])
        if ends != own[number] and (ends or number == current):
            taken.append(number)
    if taken:
        write_durably(server.note("taken"), " ".join(f"{number:08X}" for number in taken) + "\n")
    else:
        server.forget("taken")
    if current in taken:
        server.touch("owed")
        raise Failure(
            f"the archive has another timeline {current}, which is never overwritten;"
            " `pgstead switchover` begins a new timeline, and a full backup follows"
        )
    oldest = min(current, min(entries)[0]) if entries else 0
    for number in sorted(own.keys() - there.keys()):
        if oldest <= number <= current:
            server.backrest("--no-archive-async", "archive-push", f"{wal}/{number:08X}.history")
