"""A restore in place: a recovered copy takes the place of the server's files, on each disk.

The server goes on serving until then, if there is room. Each verb can be run again after a kill,
and `take_back` undoes all that was done before `confirm_restore`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from pgstead.agent.backups.archive import check_takes_wal
from pgstead.agent.backups.copies import (
    DATA_KEY,
    Copy,
    Manifest,
    alone,
    check_room_beside,
    expected_sizes,
    postmaster_of,
    read_manifest,
    restore_files,
    skipping_damaged,
    stop_leftover,
    store_json,
    used_instead,
    with_source,
)
from pgstead.agent.backups.disks import (
    PG_WAL,
    aside,
    bytes_in,
    is_usable,
    links_of,
    move_files,
    names_in,
    own_tablespace,
    remember_disks,
    remove_path,
    server_files,
    set_link,
    tablespace_home,
)
from pgstead.agent.backups.last_wal import archive_rest
from pgstead.agent.backups.listing import waiting_files
from pgstead.agent.backups.own_line import newest_timelines
from pgstead.agent.backups.processor import rebuild_for_processor
from pgstead.agent.backups.recovery import (
    HandStarted,
    Replay,
    archiving_settings,
    fetch_wal,
    limits_of,
    put_back_records,
    settings_for,
)
from pgstead.agent.backups.server import Failure, Server, checked, run_tool
from pgstead.agent.backups.staging import MASKS, forget_passwords, make_staging
from pgstead.agent.backups.watch import Watch
from pgstead.agent.common.files import read_text, sync_folder, write_durably
from pgstead.agent.common.wait import attempts
from pgstead.agent.patroni.skipped_timelines import newest_history, write_placeholders

_RESTORING, _DISCARDED = ".restoring", ".replaced"

STAGING_WAL = 256 << 20
"""A staging copy may share its disks, so it leaves room as a check does for this max_wal_size."""

_UNSEEN_TIMELINES = 32
"""Failovers and switchovers that a repository is taken to have missed at most.

A restore skips that many timelines, so that a lost repository can be used again if it returns.
"""

# How far a restore is. From _KEEPING on, the server's own folders have changed.
_BEGUN, _RESTORED, _PAUSED, _RECOVERED, _KEEPING, _FILLING, _PLACED, _CONFIRMED = range(8)

DISABLE_SUBSCRIPTIONS = "UPDATE pg_subscription SET subenabled = false"
"""ALTER SUBSCRIPTION would fire event triggers."""

# The owner of a database can make a table with any of these names, and an update would run its
# triggers and constraints as the superuser.
JOB_TABLES = """
SELECT name, switch FROM (VALUES
  ('cron.job', 'active'),
  ('pgagent.pga_job', 'jobenabled'),
  ('_timescaledb_config.bgw_job', 'scheduled'),
  ('_timescaledb_catalog.bgw_job', 'scheduled')
) AS jobs (name, switch)
JOIN pg_class ON pg_class.oid = to_regclass(name) JOIN pg_roles ON pg_roles.oid = relowner
WHERE relkind = 'r' AND rolsuper"""

_SILENCE_JOBS = f"""{DISABLE_SUBSCRIPTIONS};
SELECT format('UPDATE ONLY %s SET %s = false', name, switch) FROM ({JOB_TABLES}) AS tables \\gexec
"""

_LAST_COMMIT = re.compile(r"ast completed transaction was at log time ([-\d]+ [\d:.]+[-+][\d:]+)")
"""Logged at each restartpoint and at the end of recovery. A paused recovery answers no query."""

REACHES_OUT = re.compile(
    r"\s*(\S*_(command|library|conninfo|slot_name|file|dir|directory|directories|filename)"
    r"|listen_addresses|port)\s*=",
    re.IGNORECASE,
)
"""Settings of ALTER SYSTEM with which a second stack would use the original's files or servers."""


@dataclass(frozen=True)
class RestoreRequest:
    """What to restore.

    `labels` are backups to try in turn, `target` has PostgreSQL's settings for where to stop, and
    `wal` is about how many bytes are replayed. `keep` ends the names of the folders that keep the
    former files; without it they are deleted. `apart` is for data whose original lives on. No
    timeline up to `taken` is free. `staging` is a digest of a staging copy's masks, even of none.
    """

    labels: list[str]
    timeline: str
    target: dict[str, str]
    keep: str = ""
    wal: int = 0
    apart: bool = False
    taken: int = 0
    staging: str = ""

    def leads_to(self) -> list[Any]:
        """What decides the result."""
        usual = [self.labels[0], self.timeline, self.target, self.keep, self.apart]
        return [*usual, self.staging] if self.staging else usual


@dataclass
class RestoreJournal:
    """How far a restore is. It is stored with its copy.

    `former` and `homes` say where the server's links led before, and will lead. `overwritten` tells
    that the former files are gone. `checkpoint` is that of the former data when replay had ended.
    `last_commit` is the time of the last transaction that was replayed; empty if there was none.
    """

    file: str
    leads_to: list[Any] = field(default_factory=list)
    phase: int = _BEGUN
    keep: str = _DISCARDED
    former: dict[str, str] = field(default_factory=dict)
    homes: dict[str, str] = field(default_factory=dict)
    same_cluster: bool = False
    overwritten: bool = False
    checkpoint: str = ""
    major: str = ""
    limits: dict[str, str] = field(default_factory=dict)
    settings: dict[str, str] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    processor: str = ""
    last_commit: str | None = None

    def reach(self, phase: int) -> None:
        self.phase = phase
        store_json(self.file, asdict(self))


def _stored_restore(server: Server) -> tuple[Copy, RestoreJournal]:
    """The copy of the last restore with its journal; new ones if there is none."""
    copy = Copy.of(server, _RESTORING)
    file = f"{copy.root}/restore.json"
    return copy, RestoreJournal(**{**json.loads(read_text(file) or "{}"), "file": file})


def _begin(server: Server, wanted: Mapping[str, Any]) -> tuple[RestoreRequest, Server]:
    request, server = RestoreRequest(**wanted), with_source(server)
    return request, replace(server, max_wal_size=STAGING_WAL) if request.staging else server


# -- the verbs, in the order of a restore


def restore_room(server: Server, **wanted: Any) -> dict[str, Any]:
    """Raise `Failure` if the data cannot be restored here; changes nothing.

    Answers whether the server has to stop first, and the sizes and folders that its standbys need.
    """
    request, server = _begin(server, wanted)
    copy, journal = _stored_restore(server)
    if journal.phase != _CONFIRMED and (journal.phase >= _KEEPING or journal.overwritten):
        return {"stop_first": True, "sizes": {}, "homes": {}}
    journal, skipped = _new_journal(server, journal.file, request), list[str]()
    for label in request.labels:
        with skipping_damaged(label, request.labels, skipped):
            manifest = read_manifest(server, label)
            break
    homes = _lay_out(server, copy, journal, request, manifest)
    sizes = expected_sizes(server, manifest, request.wal)
    beside = _fits_beside(server, copy, journal, request, sizes)
    return {"stop_first": not beside, "sizes": sizes, "homes": homes}


def restore_copy(server: Server, **wanted: Any) -> None:
    """Restore the files of the first backup that is whole."""
    with alone(server, "restoring"):
        request, server = _begin(server, wanted)
        _, journal = _stored_restore(server)
        if journal.leads_to != request.leads_to() or journal.phase in (_BEGUN, _CONFIRMED):
            _restore_anew(server, request)


def recover_copy(server: Server, **wanted: Any) -> None:
    """Replay the WAL. While the server runs, the end of the archive is still to come."""
    with alone(server, "restoring"):
        request, server = _begin(server, wanted)
        copy, journal = _stored_restore(server)
        if journal.phase == _RESTORED:
            grows = not request.target and journal.same_cluster and postmaster_of(server.data)
            _recover(server, copy, journal, request, promote=not grows)


def replace_data(server: Server, **wanted: Any) -> None:
    """Finish the recovery, keep the files of the stopped server, and move the copy there."""
    with alone(server, "restoring"):
        request, server = _begin(server, wanted)
        _check_stopped(server)
        copy, journal = _stored_restore(server)
        if journal.phase < _PAUSED or _is_outdated(server, copy, journal, request):
            copy, journal = _restore_anew(server, request)
        if journal.phase < _RECOVERED:
            if not request.target and journal.same_cluster:
                archive_rest(server)
            _recover(server, copy, journal, request, promote=True)
        if journal.phase < _PLACED:
            _swap(server, copy, journal)
        if not request.staging:
            _archive_timeline(server, copy, journal)
        remove_path(f"{server.data}/postmaster.opts")


def take_back(server: Server, *, keep: str = "", staging: bool = False) -> bool:
    """Undo a restore, and remove its copy. Whether the server has its former files.

    Without them, the copy stays for the next attempt, unless it is for `staging` and not masked.
    """
    with alone(server, "restoring"):
        copy, journal = _stored_restore(server)
        if journal.overwritten:
            if staging and journal.phase < _RECOVERED:
                journal.reach(_BEGUN)
                stop_leftover(copy.data)
                for folder in (copy.data, f"{copy.root}/tablespaces", *copy.elsewhere.values()):
                    remove_path(folder)
            return False
        _unswap(server, journal, keep)
        copy.remove()
        return True


def confirm_restore(server: Server, *, keep: str = "") -> dict[str, Any]:
    """From now on the restored data is the server's.

    Answers where the former files are, where the tablespaces are, and what the user should know.
    """
    with alone(server, "restoring"):
        copy, journal = _stored_restore(server)
        if journal.phase == _PLACED:
            journal.reach(_CONFIRMED)
        server.forget(MASKS, *(one for one in os.listdir(server.notes) if one.startswith("source")))
        kept = [aside(folder, keep) for folder, _ in _server_folders(server, journal)]
        return {
            "kept": [one for one in kept if keep and os.path.isdir(one)],
            "homes": remember_disks(server),
            "created": copy.created,
            "remarks": journal.remarks,
            "last_commit": journal.last_commit,
            "timeline": newest_history(server.data),
            "is_unused": _is_as_restored(server),
        }


def _is_as_restored(server: Server) -> bool:
    """A start writes that file. A rewound or copied member lacks it too, but has another state."""
    is_shut_down = server.control().get("Database cluster state") == "shut down"
    return is_shut_down and not os.path.exists(f"{server.data}/postmaster.opts")


def clean_up_restore(server: Server) -> None:
    """Remove what a confirmed restore has left, and the former files unless they are kept."""
    with alone(server, "restoring"):
        _clean_up(server)


def clear_data(server: Server, *, keep: str = "") -> None:
    """Take the stopped server's files away, so that it is copied again. `keep` as in a restore."""
    _check_stopped(server)
    journal = RestoreJournal("", former=remember_disks(server), keep=keep, major=_major(server))
    if keep:
        _keep_files(server, journal)
        return
    for folder, prefix in _server_folders(server, journal):
        for name in server_files(folder, prefix):
            remove_path(f"{folder}/{name}")


# -- restoring and recovering the copy


def _check_stopped(server: Server) -> None:
    if postmaster_of(server.data):
        raise Failure(f"PostgreSQL runs in {server.data}")


def _new_journal(server: Server, file: str, request: RestoreRequest) -> RestoreJournal:
    system = server.control().get("Database system identifier") or read_text(server.note("stanza"))
    return RestoreJournal(
        file,
        request.leads_to(),
        keep=request.keep or _DISCARDED,
        former=remember_disks(server),
        same_cluster=server.stanza() == (system or "").strip() and not request.apart,
        major=_major(server),
        limits=limits_of(server, server.data),
    )


def _major(server: Server) -> str:
    """That of the programs, since the data may be lost."""
    said = run_tool([server.program("postgres"), "--version"], seconds=60).stdout
    return "".join(re.findall(r"\d+", said)[:1])


def _home(server: Server, journal: RestoreJournal, oid: str, location: str, *, apart: bool) -> str:
    """Where a tablespace is now, or else where it was."""
    if apart:
        return own_tablespace(server, oid)
    now = journal.former.get(oid) if journal.same_cluster else None
    return tablespace_home(server, oid, now or location, journal.former.values())


def _lay_out(
    server: Server, copy: Copy, journal: RestoreJournal, request: RestoreRequest, manifest: Manifest
) -> dict[str, str]:
    """Give the copy a folder on each disk that it is to use. Answers where each part belongs."""
    locations = {**(journal.former if journal.same_cluster else {}), **manifest.locations}
    locations.pop(PG_WAL, None)
    homes = {
        oid: _home(server, journal, oid, location, apart=request.apart)
        for oid, location in locations.items()
    }
    if PG_WAL in journal.former:
        homes[PG_WAL] = journal.former[PG_WAL]
    for folder in (os.path.realpath(server.data), *homes.values()):
        if not is_usable(folder):
            hint = "create that folder for the user who runs PostgreSQL, or mount its disk"
            raise Failure(f"{folder} cannot be written", hint=hint)
    copy.elsewhere = {key: aside(home, f"{_RESTORING}-{key}") for key, home in homes.items()}
    return homes


def _fits_beside(
    server: Server,
    copy: Copy,
    journal: RestoreJournal,
    request: RestoreRequest,
    sizes: Mapping[str, int],
) -> bool:
    """Whether there is room beside the former files. Raises `Failure` if they are in the way."""
    try:
        check_room_beside(server, copy, sizes)
    except Failure:
        if request.keep:
            raise
        folders = _server_folders(server, journal)
        freed = {folder: bytes_in(folder, prefix) for folder, prefix in folders}
        check_room_beside(server, copy, sizes, freed)
        return False
    return True


def _restore_anew(server: Server, request: RestoreRequest) -> tuple[Copy, RestoreJournal]:
    _clean_up(server)
    copy, before = _stored_restore(server)
    stop_leftover(copy.data)
    if not before.overwritten:
        _unswap(server, before, request.keep)
    journal = _new_journal(server, before.file, request)
    if before.overwritten:
        journal.overwritten, journal.former = True, {**before.former, **journal.former}
        journal.limits = before.limits
    journal.reach(_BEGUN)
    for label in request.labels:
        with skipping_damaged(label, request.labels, journal.remarks):
            manifest, folders = read_manifest(server, label), copy.folders
            journal.processor = manifest.processor
            _lay_out(server, copy, journal, request, manifest)
            for folder in set(folders) - set(copy.folders):
                remove_path(folder)
            copy.save()
            sizes = expected_sizes(server, manifest, request.wal)
            if journal.overwritten or not _fits_beside(server, copy, journal, request, sizes):
                _overwrite(server, copy, journal)
            restore_files(server, copy, manifest)
            break
    if journal.remarks:
        journal.remarks.append(used_instead(copy))
    journal.reach(_RESTORED)
    return copy, journal


def _overwrite(server: Server, copy: Copy, journal: RestoreJournal) -> None:
    """Make the server's files the copy's: those that are the same in the backup are not fetched."""
    _check_stopped(server)
    journal.overwritten = True
    journal.reach(_BEGUN)
    data = os.path.realpath(server.data)
    keys = {folder: key for key, folder in journal.former.items() if key in copy.elsewhere}
    for folder, prefix in _server_folders(server, journal):
        target = copy.data if folder == data else copy.elsewhere.get(keys.get(folder, ""))
        for name in server_files(folder, prefix):
            if target and not os.path.lexists(f"{target}/{name}"):
                with suppress(OSError):  # it is on another disk
                    move_files(folder, target, [name])
            remove_path(f"{folder}/{name}")


def _recover(
    server: Server, copy: Copy, journal: RestoreJournal, request: RestoreRequest, *, promote: bool
) -> None:
    journal.reach(_BEGUN)  # whether an interrupted replay can go on is not known
    if not journal.overwritten:  # it may have got another tablespace while it served
        journal.former = remember_disks(server)
    timeline = _skip_used_timelines(server, copy, journal, request)
    # Without a command, its WAL waits to be archived until it has taken the server's place.
    settings = {**settings_for(server, copy), **journal.limits}
    settings["archive_mode"] = "off" if request.staging else "on"
    settings["log_checkpoints"] = "on"
    with HandStarted(server, copy, settings) as postgres:
        Replay(postgres, request.wal).run(timeline, request.target, promote=promote)
        times = _LAST_COMMIT.findall("\n".join(postgres.log()))
        journal.last_commit = times[-1] if times else journal.last_commit or ""
        if not promote:
            journal.reach(_PAUSED)
            return
        _check_prepared(postgres, int(settings["max_prepared_transactions"]))
        journal.remarks += rebuild_for_processor(postgres, journal.processor)
        if request.staging:
            forget_passwords(postgres)
        postgres.set_passwords()
        for database in postgres.databases() if request.apart else ():
            postgres.sql(_SILENCE_JOBS, database)
        journal.remarks += make_staging(postgres) if request.staging else []
        tablespaces = dict(postgres.column("SELECT ARRAY[oid::text, spcname] FROM pg_tablespace"))
        postgres.stop()
        journal.settings = postgres.settings | {
            "max_prepared_transactions": settings["max_prepared_transactions"]
        }
    put_back_records(copy)
    _settle_tablespaces(server, copy, journal, tablespaces, apart=request.apart)
    _settle_settings(server, copy, apart=request.apart)
    journal.checkpoint = server.control().get("Latest checkpoint location", "")
    journal.reach(_RECOVERED)


def _skip_used_timelines(
    server: Server, copy: Copy, journal: RestoreJournal, request: RestoreRequest
) -> str:
    """Make the copy begin a timeline above all that were used. Returns the one to follow.

    PostgreSQL takes the first free number, and reads a history in the archive before one here.
    """
    latest, highest = newest_timelines(server)
    own = int(server.control(copy.data)["Latest checkpoint's TimeLineID"])
    is_alone = server.other and not server.then_conf and request.timeline != "latest"
    if journal.same_cluster:
        for name in names_in(f"{server.data}/{PG_WAL}"):
            if name.endswith(".history"):
                shutil.copy(f"{server.data}/{PG_WAL}/{name}", copy.folder(PG_WAL))
        highest = max(highest, newest_history(server.data))
    elif is_alone and not request.apart:
        # The lost cluster may have gone on in the repository that is not read.
        highest = max(highest, own) + _UNSEEN_TIMELINES
    write_placeholders(copy.data, own, max(highest, request.taken))
    return str(latest) if request.timeline == "latest" else request.timeline


def _check_prepared(postgres: HandStarted, limit: int) -> None:
    found = int(postgres.sql("SELECT count(*) FROM pg_prepared_xacts"))
    if found > limit:
        raise Failure(
            f"the restored data has prepared transactions ({found}), and the server would not start"
            f" with max_prepared_transactions = {limit}",
            hint="raise that parameter in the stack file, run `pgstead up`, and restore again",
        )


def _settle_tablespaces(
    server: Server, copy: Copy, journal: RestoreJournal, names: Mapping[str, str], *, apart: bool
) -> None:
    """Decide where each tablespace goes, and bring it to that disk."""
    os.chmod(f"{copy.data}/pg_tblspc", 0o700)
    journal.homes = {key: one for key, one in journal.former.items() if key == PG_WAL}
    for oid in sorted(links_of(copy.data).keys() - {PG_WAL}):
        location = copy.locations.get(oid, "")
        home = _home(server, journal, oid, location, apart=apart)
        if home in journal.homes.values():
            home = own_tablespace(server, oid)
        journal.homes[oid] = home
        if home not in (journal.former.get(oid), os.path.realpath(location)):
            why = "is the original's" if apart else "is in use, or cannot be written"
            journal.remarks.append(f"the tablespace {names[oid]} is in {home}: {location} {why}")
        source, target = copy.folder(oid), aside(home, f"{_RESTORING}-{oid}")
        if source != target:
            remove_path(target)
            os.makedirs(os.path.dirname(target), 0o700, exist_ok=True)
            copy.elsewhere[oid] = target
            copy.save()
            _move_across(server, source, target)


def _move_across(server: Server, source: str, target: str) -> None:
    watch = Watch(server, [target])
    for words in (["mv", "-T", source, target], ["sync", "-f", target]):
        checked(watch.run(words, lambda: f"moving a tablespace to {target}"))


def _settle_settings(server: Server, copy: Copy, *, apart: bool) -> None:
    """Give the copy its settings of ALTER SYSTEM again, and the server's own links, as for logs."""
    with open(f"{copy.root}/postgresql.auto.conf", encoding="utf-8", errors="surrogateescape") as f:
        kept = "".join(line for line in f if not (apart and REACHES_OUT.match(line)))
    write_durably(f"{copy.data}/postgresql.auto.conf", kept)
    if apart:  # Patroni's cache has the original's archive_command, which may be on this host
        remove_path(f"{copy.data}/patroni.dynamic.json")
    for name in server_files(server.data):
        path = f"{server.data}/{name}"
        if os.path.islink(path) and not re.match(r"base$|global$|pg_[a-z_]+$", name):
            remove_path(f"{copy.data}/{name}")
            os.symlink(os.readlink(path), f"{copy.data}/{name}")


def _is_outdated(
    server: Server, copy: Copy, journal: RestoreJournal, request: RestoreRequest
) -> bool:
    """Whether the cluster has since taken the copy's timeline, or written what it should have."""
    if journal.phase != _RECOVERED or not journal.same_cluster:
        return False
    now = server.control().get("Latest checkpoint location", "")
    if not request.target and now != journal.checkpoint:
        return True
    timeline = int(server.control(copy.data)["Latest checkpoint's TimeLineID"])
    name = f"{timeline:08X}.history"
    return os.path.exists(f"{server.data}/{PG_WAL}/{name}") or fetch_wal(
        server, copy, name, "../history", lambda: "reading the archive"
    )


# -- the server's own folders


def _server_folders(server: Server, journal: RestoreJournal) -> Iterator[tuple[str, str]]:
    """Each, the data first, with how the names of its files begin.

    A tablespace's folder may also hold that of another major version.
    """
    yield os.path.realpath(server.data), ""
    links = [*journal.former.items(), *journal.homes.items()]
    version = f"PG_{journal.major}_"
    yield from {folder: "" if key == PG_WAL else version for key, folder in links}.items()


def _keep_files(server: Server, journal: RestoreJournal) -> None:
    """Move the server's files aside. They get links to each other, so that they can be started."""
    for folder, prefix in _server_folders(server, journal):
        move_files(folder, aside(folder, journal.keep), server_files(folder, prefix))
    kept = {key: aside(folder, journal.keep) for key, folder in journal.former.items()}
    _relink(aside(os.path.realpath(server.data), journal.keep), kept)


def _relink(data: str, folders: Mapping[str, str]) -> None:
    if os.path.isdir(f"{data}/pg_tblspc"):
        for key, folder in folders.items():
            set_link(data, key, folder)
        sync_folder(f"{data}/pg_tblspc")


def _swap(server: Server, copy: Copy, journal: RestoreJournal) -> None:
    if journal.phase == _RECOVERED:
        if not journal.overwritten:
            journal.former = remember_disks(server)
        journal.reach(_KEEPING)
    if journal.phase == _KEEPING:
        _keep_files(server, journal)
        _relink(copy.data, journal.homes)
        journal.reach(_FILLING)
    for key, home in (*journal.homes.items(), (DATA_KEY, os.path.realpath(server.data))):
        os.makedirs(home, 0o700, exist_ok=True)
        move_files(copy.folder(key), home, reversed(server_files(copy.folder(key))))
    journal.reach(_PLACED)


def _unswap(server: Server, journal: RestoreJournal, keep: str) -> None:
    data = os.path.realpath(server.data)
    if not os.path.exists(journal.file) and keep and os.path.exists(f"{data}{keep}/PG_VERSION"):
        # The shell script of an earlier release has moved the whole folder, and was interrupted.
        _check_stopped(server)
        remove_path(data)
        os.rename(f"{data}{keep}", data)
    if not _KEEPING <= journal.phase < _CONFIRMED:
        return
    _check_stopped(server)
    folders = list(_server_folders(server, journal))
    journal.leads_to = []  # the copy is no longer whole
    if journal.phase > _KEEPING:
        journal.reach(_FILLING)
        for folder, prefix in folders:
            for name in server_files(folder, prefix):
                remove_path(f"{folder}/{name}")
    journal.reach(_KEEPING)
    _relink(aside(data, journal.keep), journal.former)
    for folder, _ in reversed(folders):
        kept = aside(folder, journal.keep)
        move_files(kept, folder, reversed(server_files(kept)))
        with suppress(FileNotFoundError):
            os.rmdir(kept)
    journal.reach(_BEGUN)


def _archive_timeline(server: Server, copy: Copy, journal: RestoreJournal) -> None:
    """Start the data in its place, to archive its history: no restore would find it otherwise.

    The new timeline's few segments stay, so that pg_rewind gives them to the standbys. A standby
    that finds the first one nowhere replays that of the former timeline instead, past the fork.
    """
    settings = {**journal.settings, **archiving_settings(server), "wal_keep_size": "8GB"}
    taking = []
    for each in server.repositories():
        each.touch("owed")  # if the repository does not take it now
        with suppress(Failure):
            check_takes_wal(each)
            taking.append(each)
    with HandStarted(server, copy, settings, server.data) as postgres:
        postgres.open()
        for _ in attempts(30, 0.02):
            if not (postgres.runs() and any(map(waiting_files, taking))):
                break
        postgres.stop()


def _clean_up(server: Server) -> None:
    copy, journal = _stored_restore(server)
    if journal.phase == _CONFIRMED:
        for folder, _ in _server_folders(server, journal):
            remove_path(aside(folder, _DISCARDED))
        copy.remove()
