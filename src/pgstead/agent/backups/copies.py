"""A copy of the data that is restored from a backup, in folders of its own.

Every restore begins as one, beside the running server: a preview, a check, and also the data that
is to take the server's place.

A throwaway copy may hold only some databases. pgBackRest restores the files of the others as holes,
which take room only where replay writes into them.
"""

from __future__ import annotations

import fcntl
import glob
import json
import math
import os
import re
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace

from pgstead.agent.backups.disks import (
    PG_WAL,
    aside,
    bytes_in,
    check_free_space,
    disk_of,
    link_path,
    links_of,
    names_in,
    remember_disks,
    remove_path,
    set_link,
)
from pgstead.agent.backups.repository import check_answers
from pgstead.agent.backups.repository_names import IN_OTHER_REPOSITORY
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.watch import RESERVE, Watch, reserve_of, with_time_left
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.process import reason_of, send_signal
from pgstead.agent.common.wait import attempts

DATA_KEY = "data"
"""Stands for the data folder itself, beside the keys of its links."""

_REPLAYED_WAL = 1 << 30
"""Bytes of WAL that a recovery keeps: what lies between two checkpoints, by default."""

_DEFAULT_MAX_WAL_SIZE = 1 << 30

_ALWAYS_HELD = ("postgres", "template0", "template1")


@dataclass(frozen=True)
class Manifest:
    """What a backup holds: the location of each tablespace, and the bytes by key.

    `databases` has the bytes by key of each database's OID, and `oids` has the OIDs by name.
    `processor` is that of the machine that took it; empty for backups of earlier releases.
    """

    label: str
    locations: dict[str, str]
    sizes: dict[str, int]
    databases: dict[int, dict[str, int]] = field(default_factory=dict)
    oids: dict[str, int] = field(default_factory=dict)
    processor: str = ""

    def left_out(self, only: Sequence[int | str]) -> list[int]:
        """The databases that a copy of `only` these does not need; none if none is named."""
        held = {self.oids.get(one) if isinstance(one, str) else one for one in only}
        held |= {self.oids.get(name) for name in _ALWAYS_HELD}
        return sorted(oid for oid in self.databases if oid not in held) if only else []

    def held_sizes(self, only: Sequence[int | str]) -> dict[str, int]:
        """The bytes by key that a copy of `only` these databases fetches."""
        others = [self.databases[oid] for oid in self.left_out(only)]
        return {
            key: size - sum(other.get(key, 0) for other in others)
            for key, size in self.sizes.items()
        }


def _holder_of(server: Server, label: str) -> tuple[Server, str]:
    """The server as it reads that backup, and pgBackRest's label."""
    own = label.removesuffix(IN_OTHER_REPOSITORY)
    return server if own == label else replace(server, conf=server.then_conf), own


def read_manifest(server: Server, label: str) -> Manifest:
    """Raises `Failure`; its kind is `damaged` if the repository answers, but not with this."""
    server, folder = _holder_of(server, label)
    file = f"backup/{server.stanza()}/{folder}/backup.manifest"
    for name in (file, f"{file}.copy"):
        words = server.backrest_words("repo-get", name)
        done = Watch(server).run(words, lambda: f"reading {file}")
        with suppress(ValueError):
            return parse_manifest(label, done.stdout)
        reason = reason_of(done) if done.returncode else "it is not a manifest"
    check_answers(server)
    raise Failure(f"{file} cannot be read: {reason}", kind="damaged")


def parse_manifest(label: str, text: str) -> Manifest:
    """Read pgBackRest's backup.manifest: sections of lines `NAME=JSON`. Raises `ValueError`."""
    sections = dict(re.findall(r"^\[(\S+)\]\n((?:.+\n)*)", text, re.MULTILINE))
    if "target:file" not in sections or "backrest-checksum=" not in text:
        raise ValueError(label)
    targets = re.findall(r"^pg_tblspc/(\d+)=(.*)$", sections.get("backup:target", ""), re.MULTILINE)
    sizes = dict.fromkeys([DATA_KEY, *dict(targets)], 0)
    # pgBackRest knows a database by this file, and refuses to leave out any other.
    known = r"^(?:pg_data/base|pg_tblspc/\d+/[^/]+)/(\d+)/PG_VERSION="
    databases: dict[int, dict[str, int]] = {
        int(oid): {} for oid in re.findall(known, sections["target:file"], re.MULTILINE)
    }
    files = r'^(?:(?:pg_data/base|pg_tblspc/(\d+)/[^/]+)/(?:(\d+)/)?)?.*"size":(\d+)'
    for found in re.finditer(files, sections["target:file"], re.MULTILINE):
        key, size = found[1] or DATA_KEY, int(found[3])
        sizes[key] += size
        own = databases.get(int(found[2] or 0), {})
        own[key] = own.get(key, 0) + size
    names = re.findall(r'^(.*)=\{"db-id":(\d+)', sections.get("db", ""), re.MULTILINE)
    locations = {oid: json.loads(one)["path"] for oid, one in targets}
    oids = {name: int(oid) for name, oid in names}
    processor = re.search(r'"pgstead-processor":"(\w+)"', sections.get("metadata", ""))
    return Manifest(label, locations, sizes, databases, oids, processor[1] if processor else "")


def expected_sizes(
    server: Server, manifest: Manifest, wal: int, only: Sequence[int | str] = ()
) -> dict[str, int]:
    """Bytes by key once that much WAL is replayed: each part grows up to its present size.

    Replay also fills the holes that stand for the databases other than `only` these.
    """
    now = {**remember_disks(server), DATA_KEY: server.data}
    now.pop(PG_WAL, None)
    sizes, held = dict.fromkeys(now, 0) | manifest.sizes, manifest.held_sizes(only)
    for key, folder in now.items():
        inside = bytes_in(f"{folder}/base") if key == DATA_KEY else bytes_in(folder, "PG_")
        sizes[key] = max(sizes[key], min(inside, sizes[key] + wal))
    sizes = {key: min(size, held.get(key, 0) + wal) for key, size in sizes.items()}
    sizes = {key: size + size // 10 for key, size in sizes.items()}
    sizes[DATA_KEY] += RESERVE
    return {**sizes, PG_WAL: min(wal, max(server.max_wal_size, _REPLAYED_WAL)) + RESERVE}


@dataclass
class Copy:
    """A copy's folders and what is known of it. It is stored in `root`, for the next command.

    `elsewhere` has folders on other disks, by key; all else is below `root`. `locations` says where
    the original had each tablespace, `created` where the WAL creates one. `no_ops` has the WAL that
    was changed for replay: the former bytes, by segment (without timeline) and offset.

    With `only`, it must hold those databases (OIDs or names). Those that are `left_out` are not
    whole, and nothing may connect to them. Replay adds each that the WAL copies from one of them.
    """

    root: str
    elsewhere: dict[str, str] = field(default_factory=dict)
    label: str = ""
    locations: dict[str, str] = field(default_factory=dict)
    created: dict[str, str] = field(default_factory=dict)
    no_ops: dict[str, dict[str, str]] = field(default_factory=dict)
    only: list[int | str] = field(default_factory=list)
    left_out: list[int] = field(default_factory=list)
    templates: dict[str, int] = field(default_factory=dict)
    """For each database that replay has added to `left_out`: its template in the backup."""

    @classmethod
    def of(cls, server: Server, suffix: str) -> Copy:
        """The copy whose folder ends so, as it was stored; a new one if there is none."""
        root = aside(os.path.realpath(server.data), suffix)
        return cls(**{**json.loads(read_text(f"{root}/copy.json") or "{}"), "root": root})

    @property
    def data(self) -> str:
        return f"{self.root}/data"

    @property
    def folders(self) -> list[str]:
        """All in which it may write."""
        return [self.root, *self.elsewhere.values()]

    def folder(self, key: str) -> str:
        """Where it has the files of that key."""
        usual = {DATA_KEY: self.data, PG_WAL: f"{self.data}/{PG_WAL}"}
        return self.elsewhere.get(key) or usual.get(key) or f"{self.root}/tablespaces/{key}"

    def database_folders(self, oid: int) -> list[str]:
        """Where it has the files of a database: one folder for each tablespace."""
        tablespaces = glob.glob(f"{glob.escape(self.data)}/pg_tblspc/*/PG_*/{oid}")
        return [*filter(os.path.isdir, [f"{self.data}/base/{oid}"]), *tablespaces]

    def save(self) -> None:
        store_json(f"{self.root}/copy.json", asdict(self))

    def remove(self) -> None:
        stop_leftover(self.data)
        for folder in reversed(self.folders):
            remove_path(folder)

    def check_room(self, sizes: Mapping[str, int], freed: Mapping[str, int] | None = None) -> None:
        """Raise `Failure` unless these bytes fit; what is there already or is `freed` counts."""
        needs = {self.folder(key): size - bytes_in(self.folder(key)) for key, size in sizes.items()}
        check_free_space(needs | {folder: -size for folder, size in (freed or {}).items()})

    def environment(self, server: Server) -> dict[str, str]:
        """For pgBackRest, whose restore would empty the spool of the running server."""
        own = {"PGBACKREST_SPOOL_PATH": f"{self.root}/spool", "PGBACKREST_PG1_PATH": self.data}
        return {**server.environment(), **own, "PGBACKREST_LOCK_PATH": f"{self.root}/locks"}

    def add_tablespace(self, oid: str, location: str, version: str) -> None:
        """Link a tablespace that the WAL is about to create; `version` is its inner folder."""
        os.makedirs(f"{self.folder(oid)}/{version}", 0o700, exist_ok=True)
        if not os.path.islink(link_path(self.data, oid)):
            os.chmod(f"{self.data}/pg_tblspc", 0o700)
            set_link(self.data, oid, self.folder(oid))
            os.chmod(f"{self.data}/pg_tblspc", 0o500)
        self.locations.setdefault(oid, location)
        self.created[oid] = location

    def keep_tablespaces(self, oids: Sequence[str]) -> None:
        """Unlink all others: they were dropped, or the WAL creates them after the target."""
        os.chmod(f"{self.data}/pg_tblspc", 0o700)
        for oid in links_of(self.data).keys() - {PG_WAL, *oids}:
            os.unlink(link_path(self.data, oid))
        os.chmod(f"{self.data}/pg_tblspc", 0o500)

    def check_links(self) -> None:
        """Raise `Failure` if any link in it leads outside."""
        inside = tuple(f"{os.path.realpath(one)}/" for one in self.folders)
        waiting = list(self.folders)
        for folder in waiting:
            with os.scandir(folder) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(entry.path)
                    elif entry.is_symlink():
                        target = os.path.realpath(entry.path)
                        if not f"{target}/".startswith(inside):
                            raise Failure(f"{entry.path} leads outside the copy, to {target}")


def store_json(path: str, value: object) -> None:
    """Write a file whole or not at all, for good even if the power fails."""
    os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
    write_durably(path, json.dumps(value), only_writer=True)


def with_source(server: Server) -> Server:
    """The server as it reads another cluster's or stack's backups, while notes name those."""
    if os.path.exists(server.note("source.conf")):
        server = replace(server, conf=server.note("source.conf"))
    named = (read_text(server.note("source")) or "").strip()
    return replace(server, stanza_of=named or server.stanza_of)


def restore_files(server: Server, copy: Copy, manifest: Manifest) -> None:
    """Fill a copy from a backup. Files that it has already are compared, not fetched again.

    Raises `Failure`; its kind is `damaged` if the repository answers, but not with these files.
    """
    stop_leftover(copy.data)
    again = any(os.path.exists(f"{copy.data}/{one}") for one in ("PG_VERSION", "backup.manifest"))
    for key in {PG_WAL, *copy.elsewhere, *names_in(f"{copy.root}/tablespaces")}:
        if not again or key not in manifest.locations:
            remove_path(copy.folder(key))
    for name in ("pg_tblspc", PG_WAL, "postmaster.pid") if again else ("",):
        with suppress(OSError):
            os.chmod(f"{copy.data}/pg_tblspc", 0o700)
        remove_path(f"{copy.data}/{name}")
    copy.label, copy.locations = manifest.label, dict(manifest.locations)
    copy.created, copy.no_ops = {}, {}
    copy.left_out, copy.templates = manifest.left_out(copy.only), {}
    copy.save()
    for folder in (*copy.folders, copy.data, *map(copy.folder, manifest.locations)):
        os.makedirs(folder, 0o700, exist_ok=True)
    server, label = _holder_of(server, manifest.label)
    words = server.backrest_words(
        f"--set={label}",
        "--type=default",
        "--target-timeline=current",  # `Replay` chooses; pgBackRest would check the highest one
        f"--tablespace-map-all={copy.root}/tablespaces",
        *(f"--tablespace-map={oid}={copy.folder(oid)}" for oid in manifest.locations),
        *(f"--db-exclude={oid}" for oid in copy.left_out),
        *(["--delta"] if again else []),
        "restore",
    )
    watch, total = Watch(server, copy.folders), sum(manifest.held_sizes(copy.only).values())
    progress = with_time_left(f"restoring {manifest.label}", total)
    done = watch.run(words, lambda: progress(min(watch.written, total)), copy.environment(server))
    if done.returncode != 0:
        check_answers(server)
        full = "No space left on device" in done.stderr
        raise Failure(reason_of(done), kind="no room" if full else "damaged")
    if PG_WAL in copy.elsewhere:
        remove_path(f"{copy.data}/{PG_WAL}")
        os.makedirs(f"{copy.folder(PG_WAL)}/archive_status", 0o700, exist_ok=True)
        set_link(copy.data, PG_WAL, copy.folder(PG_WAL))
    _hold_settings(copy)


_RECOVERY_SETTING = re.compile(
    r"\s*(recovery_target\w*|restore_command|archive_mode)\b|# .* pgBackRest restore on ",
    re.IGNORECASE,
)


def _hold_settings(copy: Copy) -> None:
    """Take postgresql.auto.conf out of the data: no option keeps PostgreSQL from reading it."""
    file = f"{copy.data}/postgresql.auto.conf"
    with open(file, encoding="utf-8", errors="surrogateescape") as lines:
        kept = "".join(line for line in lines if not _RECOVERY_SETTING.match(line))
    write_durably(f"{copy.root}/postgresql.auto.conf", kept)
    write_durably(file, "")


def running_max_wal_size(server: Server) -> int:
    """For `Server.max_wal_size`, with which a copy leaves room for the running server."""
    with suppress(Failure):
        return int(server.sql("SELECT pg_size_bytes(current_setting('max_wal_size'))"))
    return _DEFAULT_MAX_WAL_SIZE


def passing_copy(
    server: Server, suffix: str, manifest: Manifest, wal: int, only: Sequence[int | str] = ()
) -> Copy:
    """A new copy that is to be removed again: in one folder, or if need be in one on each disk."""
    Copy.of(server, suffix).remove()
    copy, sizes = Copy.of(server, suffix), expected_sizes(server, manifest, wal, only)
    copy.only = list(only)
    try:
        check_room_beside(server, copy, sizes)
    except Failure:
        copy.elsewhere = {key: aside(one, suffix) for key, one in links_of(server.data).items()}
        check_room_beside(server, copy, sizes)
    return copy


def restore_again(server: Server, copy: Copy, wal: int, databases: Sequence[int]) -> None:
    """Start over from the same backup, so that these databases of `left_out` become whole."""
    stop_leftover(copy.data)
    for folder in (copy.data, f"{copy.root}/tablespaces", *copy.elsewhere.values()):
        remove_path(folder)
    copy.only += [copy.templates.get(str(oid), oid) for oid in databases]
    manifest = read_manifest(server, copy.label)
    check_room_beside(server, copy, expected_sizes(server, manifest, wal, copy.only))
    restore_files(server, copy, manifest)


def note_copied_database(server: Server, copy: Copy, oid: int, template: int) -> None:
    """Call this before replay copies the files of a database. Raises `Failure` without room.

    PostgreSQL writes zeros in the place of holes, and is faster than `Watch`.
    """
    if template in copy.left_out and oid not in copy.left_out:
        copy.left_out.append(oid)
        copy.templates[str(oid)] = copy.templates.get(str(template), template)
        copy.save()
    for folder in copy.database_folders(template):
        check_free_space({folder: bytes_in(folder) + reserve_of(server, folder)})


def check_room_beside(
    server: Server, copy: Copy, sizes: Mapping[str, int], freed: Mapping[str, int] | None = None
) -> None:
    """Raise `Failure` unless the copy fits, and for a check also the reserve of each disk."""
    if not server.max_wal_size:
        copy.check_room(sizes, freed)
        return
    folders = {disk_of(folder): folder for folder in map(copy.folder, sizes)}.values()
    reserves = {f"{folder}/reserve": -reserve_of(server, folder) for folder in folders}
    if freed:  # the reserve counts on the server's WAL files, which are then gone too
        wal = f"{server.data}/{PG_WAL}"
        reserves[f"{wal}/reserve"] = -min(bytes_in(wal), server.max_wal_size)
    try:
        copy.check_room(sizes, {**reserves, **(freed or {})})
    except Failure as error:
        words = f"with what must stay free for the running server, {error.message}"
        raise Failure(words, kind=error.kind) from None


@contextmanager
def throwaway_copy(
    server: Server, suffix: str, labels: Sequence[str], wal: int, only: Sequence[int | str] = ()
) -> Iterator[tuple[Copy, list[str]]]:
    """A copy from the first of these backups that is whole, and why the others were not used.

    With `only` (OIDs or names), it holds those databases, `postgres`, `template0` and `template1`.
    `Replay` restores it again if one of them turns out to come from a database that was left out.
    """
    skipped: list[str] = []
    try:
        for label in labels:
            with skipping_damaged(label, labels, skipped):
                manifest = read_manifest(server, label)
                copy = passing_copy(server, suffix, manifest, wal, only)
                restore_files(server, copy, manifest)
                break
        yield copy, [*skipped, used_instead(copy)] if skipped else []
    finally:
        Copy.of(server, suffix).remove()


def used_instead(copy: Copy) -> str:
    """What to say after the names of damaged backups."""
    return f"the backup {copy.label} was restored instead, with the WAL since"


@contextmanager
def skipping_damaged(label: str, labels: Sequence[str], skipped: list[str]) -> Iterator[None]:
    """Note that a backup is damaged. Raises `Failure` if it is the last of these."""
    try:
        yield
    except Failure as error:
        if error.kind != "damaged":
            raise
        skipped.append(f"the backup {label} is damaged: {error.message}")
        if label == labels[-1]:
            raise Failure("; ".join(skipped), kind="damaged") from None


def postmaster_of(folder: str) -> int | None:
    """The process of the server that runs in a data folder, if one does."""
    pid = read_postmaster(folder).pid.lstrip("-")
    with suppress(OSError, ValueError):
        try:
            return int(pid) if os.path.samefile(f"/proc/{int(pid)}/cwd", folder) else None
        except PermissionError:
            os.kill(int(pid), 0)
            return int(pid)
    return None


def stop_leftover(folder: str, seconds: float = 60) -> None:
    """End the server of a copy, which a killed command may have left."""
    for _ in attempts(seconds):
        if (pid := postmaster_of(folder)) is None:
            return
        send_signal(pid, signal.SIGQUIT)
    raise Failure(f"PostgreSQL in {folder} did not end within {seconds:g} s")


@contextmanager
def alone(server: Server, name: str, *, patient: bool = False) -> Iterator[None]:
    """Be the only one who works on a copy.

    A pgstead that was killed leaves its work running here. That is ended, unless one is `patient`.
    """
    with open(server.note(name), "a+", encoding="utf-8") as lock:
        for _ in attempts(math.inf if patient else server.patience, 0.2):
            server.touch("watched")
            with suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            holder = (read_text(lock.name) or "").strip()
            server.report(f"waiting for process {holder}, which does the same")
            if not patient and holder:
                send_signal(int(holder), signal.SIGTERM)
        else:
            raise Failure(f"process {holder} still works on a restore, and does not end")
        lock.truncate(0)
        with suppress(OSError):  # a full disk is a reason to restore
            os.write(lock.fileno(), b"%d" % os.getpid())
        try:
            yield
        finally:
            lock.truncate(0)
