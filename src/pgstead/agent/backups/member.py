"""Makes a new member's data from the newest backup. Where this fails, Patroni copies the leader."""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import suppress
from dataclasses import replace

from pgstead.agent.backups.listing import THOROUGH, backup_details, list_archive, read_stanza
from pgstead.agent.backups.server import (
    Failure,
    Server,
    read_text,
    reason_of,
    run_program,
    write_text,
)
from pgstead.agent.backups.timelines import TakenBackup, is_cut_off, position


def copy_member(server: Server) -> str:
    """Restore the newest backup as a standby, and tell its label.

    Patroni's arguments are in the variable PGSTEAD_COPY, one on each line.
    """
    if os.path.exists(f"{server.data}.upgrade.secret"):
        raise Failure("the major version has just changed: no backup leads here yet")
    given = dict(one.partition("=")[::2] for one in os.environ["PGSTEAD_COPY"].splitlines())
    leader = given["--connstring"]
    # Which cluster it is, the data does not tell yet.
    words = [server.program("psql"), "-XqAtw", f"{leader} replication=1", "-c", "IDENTIFY_SYSTEM"]
    done = run_program(words, {**os.environ, "PGOPTIONS": "", "PGCONNECT_TIMEOUT": "10"}, 60)
    if done.returncode != 0:
        raise Failure(reason_of(done))
    system, timeline, at, *_ = done.stdout.split("|")
    write_text(server.note("stanza"), f"{system}\n")
    server = replace(server, stanza_of=system)
    backup = _backup_to_copy(server, int(timeline), position(at))
    details = backup_details(server, backup.label)
    # Replay stops at a tablespace that was created since, unless its folder is there.
    for folder in {*details.tablespaces.values(), *_leaders_tablespaces(server, leader)}:
        if os.path.isabs(folder):
            os.makedirs(folder, 0o700, exist_ok=True)
            if os.listdir(folder):
                raise Failure(f"the folder of a tablespace is not empty: {folder}")
    server.touch("copying")
    os.makedirs(server.data, 0o700, exist_ok=True)
    server.backrest("--type=standby", f"--set={backup.label}", "restore")
    if disk := _wal_folder_for_copy(server, details.links.get("pg_wal")):
        wal = f"{server.data}/pg_wal"
        for name in os.listdir(wal):
            shutil.move(f"{wal}/{name}", disk)
        os.rmdir(wal)
        os.symlink(disk, wal)
    return backup.label


def _backup_to_copy(server: Server, timeline: int, at: int) -> TakenBackup:
    stanza = read_stanza(server)
    if not stanza.taken:
        raise Failure("there is no backup yet")
    backup = stanza.taken[-1]
    lines = list_archive(server, stanza, THOROUGH).timelines
    if timeline not in {one.number for one in lines} or is_cut_off([backup], lines, timeline):
        raise Failure("WAL is missing in the archive")
    if at - backup.first >= backup.size + 2**30:
        raise Failure("the last backup is too old")
    return backup


def _leaders_tablespaces(server: Server, leader: str) -> list[str]:
    """Their folders. None, if the leader does not let the superuser in from here."""
    login = f"{leader} dbname=postgres user={server.role}"
    query = "SELECT pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace"
    words = [server.program("psql"), "-XqAtw0", login, "-c", query]
    return run_program(words, server.environment(), 60).stdout.split("\0")


def note_wal_folder(server: Server) -> None:
    """Remember where this machine keeps its WAL, for when its data is made again."""
    wal = f"{server.data}/pg_wal"
    folder = os.path.realpath(wal) if os.path.islink(wal) else ""
    if read_text(server.note("wal-folder")) != folder:
        with suppress(OSError):
            write_text(server.note("wal-folder"), folder)


def _wal_folder_for_copy(server: Server, leaders: str | None) -> str | None:
    """An empty folder where this machine had its WAL, else where the leader has it, if any."""
    own = read_text(server.note("wal-folder"))
    folder = leaders if own is None else own
    if not folder or not os.path.isabs(folder):
        return None
    with suppress(OSError):
        if not os.path.isdir(folder):
            os.mkdir(folder, 0o700)
        if set(os.listdir(folder)) <= {"lost+found"} and os.access(folder, os.W_OK):
            return folder
        if own and not os.path.ismount(folder):  # data that Patroni moved aside still needs it
            return tempfile.mkdtemp(prefix=f"{os.path.basename(own)}.", dir=os.path.dirname(own))
    print(f"WAL stays in the data folder: {folder} is not an empty folder of this user")
    return None
