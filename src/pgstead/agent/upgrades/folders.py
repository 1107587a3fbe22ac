"""A data folder, with the parts of it that lie on other disks: tablespaces and WAL.

During an upgrade, the data folders of both versions lie side by side. In a tablespace, each version
has a folder of its own. On the WAL's disk, the version that does not serve has a subfolder.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from pgstead.agent.common.files import sync_folder

OLD_WAL, NEW_WAL = "pgstead-old", "pgstead-new"
_NOT_WAL = (OLD_WAL, NEW_WAL, "lost+found")


class Failed(Exception):
    """Something that pgstead tells the user."""


def version_of(folder: Path) -> int:
    """The major version of a data folder; 0 if there is no data."""
    try:
        return int((folder / "PG_VERSION").read_text("utf-8"))
    except (FileNotFoundError, ValueError):
        return 0


def tablespaces(folder: Path) -> dict[str, Path]:
    """The locations of the tablespaces, by their ids."""
    return {one.name: one.resolve() for one in folder.glob("pg_tblspc/*")}


def in_tablespaces(folder: Path, version: int = 0) -> list[Path]:
    """The folders that a version has in these tablespaces; by default the data's own version."""
    return list(folder.glob(f"pg_tblspc/*/PG_{version or version_of(folder)}_*"))


def disks(folder: Path) -> list[Path]:
    """One folder on each file system that holds a part of the data."""
    places = (*tablespaces(folder).values(), (folder / "pg_wal").resolve(), folder)
    return list({one.stat().st_dev: one for one in places}.values())


def walk(folder: Path, prefix: str = "") -> Iterator[tuple[str, os.stat_result]]:
    """Everything in a folder by its relative path, each folder before what is in it."""
    for entry in list(os.scandir(folder)) if folder.exists() else ():
        yield prefix + entry.name, entry.stat(follow_symlinks=False)
        if entry.is_dir(follow_symlinks=False):
            yield from walk(folder / entry.name, f"{prefix}{entry.name}/")


def contents(folder: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Like `walk`, with what is in tablespaces, and without pg_wal."""
    for name, status in walk(folder):
        if not name.startswith(("pg_wal", "pg_tblspc/")):
            yield name, status
    for part in in_tablespaces(folder):
        name = str(part.relative_to(folder))
        yield name, part.stat()
        yield from walk(part, f"{name}/")


def obstacles(folder: Path, new: int) -> Iterator[str]:
    """Why the data of that version cannot be made beside this, of links to its files."""
    if folder.stat().st_dev != folder.parent.stat().st_dev:
        yield f"{folder} is a mount point: mount the disk on {folder.parent} instead"
    if not (folder / "pg_wal").is_symlink() and (folder / "pg_wal").is_mount():
        yield (
            f"{folder}/pg_wal is a mount point: mount the disk elsewhere, and make pg_wal a"
            " symbolic link to it"
        )
    for place in (*tablespaces(folder).values(), (folder / "pg_wal").resolve()):
        if folder.resolve() in place.parents and place != folder.resolve() / "pg_wal":
            yield f"{place} is inside the data folder: move it out, and leave a symbolic link"
    for part in in_tablespaces(folder, new):
        yield f"{part.resolve()} is in the way of the new version: move it away"


def discard(folder: Path) -> None:
    """Remove a data folder, and those of its parts that no data folder beside it uses."""
    used = _used_beside(folder)
    for part in _outside(folder) - used:
        if part.name in (OLD_WAL, NEW_WAL) or part != (folder / "pg_wal").resolve():
            shutil.rmtree(part, ignore_errors=True)
        else:
            _empty(part)
    shutil.rmtree(folder, ignore_errors=True)


def _outside(folder: Path) -> set[Path]:
    wal = [folder / "pg_wal"] if (folder / "pg_wal").is_symlink() else []
    return {one.resolve() for one in (*in_tablespaces(folder), *wal) if one.exists()}


def _used_beside(folder: Path) -> set[Path]:
    others = folder.parent.glob(f"{folder.name.partition('.')[0]}*")
    return {part for one in others if one != folder and one.is_dir() for part in _outside(one)}


def share_wal_disk(fresh: Path, data: Path) -> None:
    """Move the WAL of an unused data folder to the disk that the other has for its WAL, if any."""
    if (data / "pg_wal").is_symlink() and not (fresh / "pg_wal").is_symlink():
        shutil.rmtree(data / "pg_wal" / NEW_WAL, ignore_errors=True)
        shutil.move(fresh / "pg_wal", data / "pg_wal" / NEW_WAL)
        (fresh / "pg_wal").symlink_to((data / "pg_wal").readlink() / NEW_WAL)


def move_wal(folder: Path, subfolder: str = "") -> None:
    """Move WAL that has a disk of its own to that subfolder, or back to the usual place.

    The stopped server has all its WAL at every moment: the files are linked before pg_wal changes.
    """
    link = folder / "pg_wal"
    if not link.is_symlink():
        return
    now = link.readlink()
    home = now.parent if now.name in (OLD_WAL, NEW_WAL) else now
    if home / subfolder == now:
        return
    place = (folder / home / subfolder).resolve()
    if place in _used_beside(folder):
        raise Failed(f"{place} holds the WAL of another data folder")
    place.mkdir(mode=0o700, exist_ok=True)
    _empty(place)
    _link_all(link.resolve(), place)
    sync_folder(place.parent if subfolder else place)
    part = folder / "pg_wal.part"
    part.unlink(missing_ok=True)
    part.symlink_to(home / subfolder)
    part.replace(link)
    sync_folder(folder)


def tidy_wal(folder: Path) -> None:
    """Remove the subfolders for WAL that no data folder uses."""
    used = _used_beside(folder) | _outside(folder)
    for name in (OLD_WAL, NEW_WAL):
        if (place := (folder / "pg_wal" / name).resolve()) not in used:
            shutil.rmtree(place, ignore_errors=True)


def _link_all(source: Path, place: Path) -> None:
    for one in source.iterdir():
        if not one.is_dir():
            os.link(one, place / one.name)
        elif one.name not in _NOT_WAL:
            (place / one.name).mkdir(mode=0o700)
            _link_all(one, place / one.name)
    sync_folder(place)


def _empty(wal: Path) -> None:
    for one in wal.iterdir():
        if not one.is_dir():
            one.unlink()
        elif one.name not in _NOT_WAL:
            shutil.rmtree(one)
