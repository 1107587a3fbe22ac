"""A standby's data: how it is made from the newest backup, and where its disks are.

Where `copy_member` fails, Patroni copies the leader, but knows nothing of this member's disks.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from pgstead.agent.backups.copies import DATA_KEY, postmaster_of
from pgstead.agent.backups.disks import (
    PG_WAL,
    aside,
    bytes_in,
    check_free_space,
    kept_inside,
    move_files,
    names_in,
    remember_disks,
    remove_path,
    server_files,
    set_link,
    tablespace_home,
)
from pgstead.agent.backups.listing import THOROUGH, backup_details, list_archive, read_stanza
from pgstead.agent.backups.replacement import clear_data
from pgstead.agent.backups.server import Failure, Server, checked, run_tool
from pgstead.agent.backups.timelines import TakenBackup, is_cut_off
from pgstead.agent.backups.watch import Watch
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.pgdata import data_version
from pgstead.agent.common.wal import parse_lsn
from pgstead.agent.postgres.wal_positions import COPIED_AT


def copy_member(server: Server) -> str:
    """Restore the newest backup as a standby, and tell its label; none if it copied the leader.

    Patroni's arguments are in the variable PGSTEAD_COPY, one on each line.
    """
    if os.path.exists(f"{server.data}.upgrade.secret"):
        raise Failure("the major version has just changed: no backup leads here yet")
    given = dict(one.partition("=")[::2] for one in os.environ["PGSTEAD_COPY"].splitlines())
    leader = given["--connstring"]
    # Which cluster it is, the data does not tell yet.
    words = [server.program("psql"), "-XqAtw", f"{leader} replication=1", "-c", "IDENTIFY_SYSTEM"]
    done = run_tool(words, {**os.environ, "PGOPTIONS": "", "PGCONNECT_TIMEOUT": "10"}, 60)
    system, timeline, at, *_ = checked(done).split("|")
    write_durably(server.note("stanza"), f"{system}\n")
    server = replace(server, stanza_of=system)
    own, locations = _cleared(server), _leaders_tablespaces(server, leader)
    try:
        backup = _backup_to_copy(server, int(timeline), parse_lsn(at))
        details = backup_details(server, backup.label)
        backed_up = {str(oid): folder for oid, folder in details.tablespaces.items()}
        homes = _standby_homes(server, {**backed_up, **locations}, own)
        _check_replayable(locations.keys() - backed_up.keys(), locations, homes)
    except Failure:
        if not locations and PG_WAL not in own and not kept_inside(server.data):
            raise
        homes = _standby_homes(server, locations, own)
        _copy_leader(server, leader, locations, homes, _wal_folder_for_copy(server, own, None))
        return ""
    # Replay stops at a tablespace that was created since, unless its folder is there.
    for folder in (server.data, *homes.values()):
        os.makedirs(folder, 0o700, exist_ok=True)
    server.touch("copying")
    maps = (f"--tablespace-map={oid}={homes[oid]}" for oid in backed_up)
    words = server.backrest_words("--type=standby", f"--set={backup.label}", *maps, "restore")
    checked(Watch(server).run(words, lambda: f"restoring {backup.label}"))
    write_durably(f"{server.data}/{COPIED_AT}", f"{timeline} {parse_lsn(at)}\n")
    if disk := _wal_folder_for_copy(server, own, details.links.get(PG_WAL)):
        wal = f"{server.data}/pg_wal"
        for name in os.listdir(wal):
            shutil.move(f"{wal}/{name}", disk)
        os.rmdir(wal)
        os.symlink(disk, wal)
    return backup.label


def _check_replayable(
    newer: Iterable[str], locations: Mapping[str, str], homes: Mapping[str, str]
) -> None:
    """Replay links a tablespace that is `newer` than the backup to the leader's location."""
    if any(homes[oid] != os.path.realpath(locations[oid]) for oid in newer):
        raise Failure("a tablespace that is newer than the backup needs another folder here")


def _cleared(server: Server) -> dict[str, str]:
    """Where this member had its WAL and its tablespaces, which are now free.

    Patroni cannot remove data whose WAL is on a mount point, and calls this program all the same.
    If the data folder is empty, what the other disks hold may still be wanted.
    """
    own = remember_disks(server)
    if own:
        stamp = time.strftime(".kept-%Y%m%dT%H%M%SZ", time.gmtime())
        clear_data(server, keep="" if server_files(server.data) else stamp)
    return own


def _standby_homes(
    server: Server, locations: Mapping[str, str], own: Mapping[str, str]
) -> dict[str, str]:
    """Where this member has, or is to have, the tablespaces that the leader has at `locations`."""
    return {
        oid: tablespace_home(server, oid, own.get(oid) or location, own.values())
        for oid, location in locations.items()
        if oid != PG_WAL
    }


def _copy_leader(
    server: Server,
    leader: str,
    locations: Mapping[str, str],
    homes: Mapping[str, str],
    wal: str | None,
) -> None:
    """As Patroni would, but to this member's folders. pg_basebackup takes only empty ones."""
    places = {**homes, **({PG_WAL: wal} if wal else {})}
    first = {key: aside(folder, ".copying") for key, folder in places.items()}
    data = server.data
    if kept_inside(data):
        data = first[DATA_KEY] = aside(os.path.realpath(data), ".copying")
    words = [server.program("pg_basebackup"), "-D", data, "-d", leader, "-Xstream", "-cfast"]
    words.append("--status-interval=1")  # within the leader's wal_sender_timeout
    words += [f"--waldir={first[PG_WAL]}"] if wal else []
    for oid, location in locations.items():
        words += ["-T", "=".join(one.replace("=", "\\=") for one in (location, first[oid]))]
    for folder in first.values():
        remove_path(folder)
    checked(Watch(server).run(words, lambda: "copying the leader", {**os.environ, "PGOPTIONS": ""}))
    for key, folder in places.items():
        move_files(first[key], folder, names_in(first[key]))
        set_link(data, key, folder)
        os.rmdir(first[key])
    if data != server.data:
        move_files(data, server.data, reversed(server_files(data)))
        os.rmdir(data)


def standby_room(server: Server, *, sizes: Mapping[str, int], homes: Mapping[str, str]) -> None:
    """Raise `Failure` unless the leader's restored data fits here, in place of the present one."""
    own = remember_disks(server)
    places = {**_standby_homes(server, homes, own), DATA_KEY: server.data}
    needs = {folder: -bytes_in(folder) for folder in (server.data, *own.values())}
    for key in places.keys() & sizes.keys():
        needs[places[key]] = needs.get(places[key], 0) + sizes[key]
    check_free_space(needs)


def prepare_standby(
    server: Server, *, homes: Mapping[str, str], created: Mapping[str, str]
) -> None:
    """Prepare a stopped standby for being rewound to a leader with tablespaces in `homes`.

    pg_rewind links one that it lacks as the leader does, and replay links one that was `created`
    since the backup to its first location. Where those are not this member's folders, they may be
    the leader's own: then its data is removed, so that it is copied again.
    """
    if not data_version(server.data) or postmaster_of(server.data):
        return
    own = remember_disks(server)
    here = _standby_homes(server, {**homes, **created}, own)
    replayed = all(here[oid] == os.path.realpath(location) for oid, location in created.items())
    linked = all(oid in own or here[oid] == homes[oid] for oid in homes.keys() - {PG_WAL})
    if replayed and linked:
        for folder in here.values():
            os.makedirs(folder, 0o700, exist_ok=True)
    else:
        clear_data(server)


def _backup_to_copy(server: Server, timeline: int, at: int) -> TakenBackup:
    if kept_inside(server.data):
        raise Failure("pgBackRest restores only into an empty folder")
    stanza = read_stanza(server)
    if not stanza.taken:
        raise Failure("there is no backup yet")
    backup = stanza.taken[-1]
    lines = list_archive(server, stanza, THOROUGH).timelines
    if timeline not in {one.number for one in lines} or is_cut_off([backup], lines, timeline):
        raise Failure("WAL is missing in the archive")
    # A standby gets no history from the archive, so it would replay past the fork, and serve that.
    forks = next(line.left for line in lines if line.number == timeline)
    former = (line for line in lines if line.number in forks and line.number >= backup.timeline)
    if any(row.end > forks[line.number] for line in former for row in line.archived):
        raise Failure("the archive has WAL since the last backup that the cluster has given up")
    if at - backup.first >= backup.size + 2**30:
        raise Failure("the last backup is too old")
    return backup


def _leaders_tablespaces(server: Server, leader: str) -> dict[str, str]:
    """Their folders, by OID. None, if the leader does not let the superuser in from here."""
    login = f"{leader} dbname=postgres user={server.role}"
    query = "SELECT json_object_agg(oid, pg_tablespace_location(oid)) FROM pg_tablespace"
    words = [server.program("psql"), "-XqAtw", login, "-c", query]
    found = json.loads(run_tool(words, server.environment(), 60).stdout or "{}")
    return {oid: folder for oid, folder in found.items() if os.path.isabs(folder)}


def _wal_folder_for_copy(
    server: Server, disks: Mapping[str, str], leaders: str | None
) -> str | None:
    """An empty folder where this machine had its WAL, else where the leader has it, if any."""
    own = None if server.age("disks") is None else disks.get(PG_WAL, "")
    folder = leaders if own is None else own
    if not folder or not os.path.isabs(folder):
        return None
    with suppress(OSError):
        if not os.path.isdir(folder):
            os.mkdir(folder, 0o700)
        if not server_files(folder) and os.access(folder, os.W_OK):
            return folder
        if own and not os.path.ismount(folder):  # data that Patroni moved aside still needs it
            return tempfile.mkdtemp(prefix=f"{os.path.basename(own)}.", dir=os.path.dirname(own))
    print(f"WAL stays in the data folder: {folder} is not an empty folder of this user")
    return None
