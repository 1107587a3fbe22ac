"""Where a server's files are: the data folder, and the WAL and tablespaces that it links.

A link is named by a key: `pg_wal`, or a tablespace's OID.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.files import read_text, remove_file, sync_folder, write_durably
from pgstead.agent.common.mounts import mount_points, nearest_existing
from pgstead.agent.common.units import format_size

PG_WAL = "pg_wal"

_INSIDE = "pgsql_tmp"
"""pgBackRest and pg_basebackup copy nothing whose name begins with this."""

_UNSEEN = ".DS_Store"
"""pg_rewind neither copies nor deletes a path with this in it, since February 2024 (filemap.c).

It deletes any other that the leader lacks. At the top of the leader's data it copies even those of
`_INSIDE`, and waits for ever at a restore's named pipes."""

_OWN_TABLESPACES = ".tablespaces"
"""Ends the name of a folder beside the data, for tablespaces that have no other place."""


def link_path(data: str, key: str) -> str:
    """Where a data folder has the link of that key."""
    return f"{data}/{key}" if key == PG_WAL else f"{data}/pg_tblspc/{key}"


def links_of(data: str) -> dict[str, str]:
    """Where the links of a data folder lead, by key."""
    keys = [PG_WAL, *names_in(f"{data}/pg_tblspc")]
    paths = {key: link_path(data, key) for key in keys}
    return {key: os.path.realpath(path) for key, path in paths.items() if os.path.islink(path)}


def set_link(data: str, key: str, folder: str) -> None:
    """Make the link of that key lead to a folder."""
    remove_file(link_path(data, key))
    os.symlink(folder, link_path(data, key))


def remember_disks(server: Server) -> dict[str, str]:
    """The server's links. They are noted, for the time when its data is lost or copied again."""
    noted = read_text(server.note("disks"))
    if not all(os.path.exists(f"{server.data}/{one}") for one in ("global/pg_control", "base")):
        return dict(json.loads(noted or "{}"))
    found = links_of(server.data)
    if json.dumps(found) != noted:
        with suppress(OSError):
            write_durably(server.note("disks"), json.dumps(found))
    return found


def own_tablespace(server: Server, oid: str) -> str:
    """A folder for a tablespace that no other server uses, even on the same host."""
    return f"{aside(os.path.realpath(server.data), _OWN_TABLESPACES)}/{oid}"


def tablespace_home(server: Server, oid: str, location: str, ours: Iterable[str]) -> str:
    """Where a tablespace goes that was at `location`; `ours` are the folders of this server.

    It goes there again, unless that folder holds another server's files or cannot be used.
    """
    if os.path.isabs(location) and not location.endswith(f"{_OWN_TABLESPACES}/{oid}"):
        folder = os.path.realpath(location)
        if is_usable(folder) and (folder in ours or not _holds_tablespace(folder)):
            return folder
    return own_tablespace(server, oid)


def _holds_tablespace(folder: str) -> bool:
    return any(name.startswith("PG_") for name in names_in(folder))


def is_usable(folder: str) -> bool:
    """Whether the server's user can write in a folder, or can create it."""
    there = nearest_existing(folder)
    return os.path.isdir(there) and os.access(there, os.R_OK | os.W_OK | os.X_OK)


def aside(folder: str, suffix: str) -> str:
    """A place on the same file system for another set of a folder's files: beside it, or in it."""
    parent = os.path.dirname(folder)
    if is_usable(parent) and not os.path.ismount(folder) and folder not in mount_points():
        return f"{folder}{suffix}"
    earlier = f"{folder}/{_INSIDE}{suffix}"  # of pgstead 0.4.0
    return earlier if os.path.exists(earlier) else f"{folder}/{_INSIDE}{_UNSEEN}{suffix}"


def kept_inside(folder: str) -> list[str]:
    """The old data that is kept in a folder, for want of a place beside it."""
    return [name for name in names_in(folder) if name.startswith(_INSIDE) and ".kept-" in name]


def hide_kept(folder: str) -> None:
    """Give what pgstead 0.4.0 has kept in a folder a name that pg_rewind passes over."""
    for name in kept_inside(folder):
        if _UNSEEN not in name:
            os.rename(f"{folder}/{name}", f"{folder}/{_INSIDE}{_UNSEEN}{name[len(_INSIDE) :]}")


def names_in(folder: str) -> list[str]:
    """The names in a folder; none if it is missing or cannot be read."""
    with suppress(OSError):
        return sorted(os.listdir(folder))
    return []


def server_files(folder: str, prefix: str = "") -> list[str]:
    """The names in a folder that are the server's, `global` first: without it, none starts."""
    found = (one for one in names_in(folder) if one.startswith(prefix) and one != "lost+found")
    own = (one for one in found if not one.startswith(f"{_INSIDE}."))
    return sorted(own, key=lambda one: one != "global")


def move_files(source: str, target: str, names: Iterable[str]) -> None:
    """Move these to another folder of the file system, for good even if the power fails."""
    for name in names:
        os.makedirs(target, 0o700, exist_ok=True)
        os.rename(f"{source}/{name}", f"{target}/{name}")
    for folder in (target, source, os.path.dirname(target)):
        with suppress(FileNotFoundError):
            sync_folder(folder)


def remove_path(path: str) -> None:
    """Remove a file, a link or a folder, if it is there. No link is followed."""
    if os.path.isdir(path) and not os.path.islink(path):
        for locked in ("pg_tblspc", "data/pg_tblspc"):
            with suppress(OSError):
                os.chmod(f"{path}/{locked}", 0o700)
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def bytes_in(folder: str, prefix: str = "") -> int:
    """The size of the server's files in a folder, without what it links."""

    def sizes(path: str) -> Iterator[int]:
        with suppress(OSError):  # a running server removes files
            if os.path.isdir(path) and not os.path.islink(path):
                for name in names_in(path):
                    yield from sizes(f"{path}/{name}")
            else:
                yield os.lstat(path).st_size

    return sum(sum(sizes(f"{folder}/{name}")) for name in server_files(folder, prefix))


def disk_of(folder: str) -> int:
    """The number of the file system where a folder is, or would be."""
    return os.stat(nearest_existing(folder)).st_dev


def disk_bytes(folder: str) -> int:
    """The size of that file system."""
    return shutil.disk_usage(nearest_existing(folder)).total


def free_bytes(folder: str) -> int:
    """The free space where a folder is, or would be."""
    return shutil.disk_usage(nearest_existing(folder)).free


def check_free_space(needs: Mapping[str, int]) -> None:
    """Raise `Failure` unless each file system has room for the bytes that its folders need."""
    systems: dict[int, list[str]] = {}
    for folder in needs:
        systems.setdefault(disk_of(folder), []).append(folder)
    for folders in systems.values():
        need, free = sum(needs[one] for one in folders), free_bytes(folders[0])
        if need > free:
            words = f"takes {format_size(need)} on the disk of {nearest_existing(folders[0])}"
            words = f"the restored data {words}, and {format_size(free)} are free"
            raise Failure(words, kind="no room")
