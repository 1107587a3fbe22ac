"""Standbys get the new version's files of links to their own; no server runs here."""

import os
import random
from pathlib import Path

import pytest

from pgstead.agent.upgrades import folders, links
from pgstead.agent.upgrades.folders import Failed
from pgstead.agent.upgrades.links import PAGE
from pgstead.agent.upgrades.major import Upgrade

TABLE, MAP, UNLOGGED = "base/5/16384", "base/5/16384_fsm", "base/5/16400"
WAL = b"wal".ljust(3 * PAGE, b"\0") + b"end"
USED, ZERO = b"\1" * PAGE, bytes(PAGE)
EMPTY = (bytes(12) + (24).to_bytes(2, "little")).ljust(PAGE, b"\0")
"""A page that was initialised, and never logged."""


def write(folder: Path, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def upgraded(place: Path, files: dict[str, bytes]) -> str:
    """Make a leader's data of both versions, as pg_upgrade leaves it; gives what it packs."""
    old = write(place / "data", files)
    own = {"PG_VERSION": b"17\n", "base/5/1259": b"catalog", "pg_wal/1": WAL}
    new = write(place / "data.new", own)
    for name in files:
        (new / name).hardlink_to(old / name)
    return links.pack(old, new, lambda _: True)


def linked(tmp_path: Path, leader: dict[str, bytes], standby: dict[str, bytes]) -> Path:
    """The standby's new data."""
    packed, old = upgraded(tmp_path / "leader", leader), write(tmp_path / "data", standby)
    links.unpack(packed, old, tmp_path / "data.new", 17)
    return tmp_path / "data.new"


def in_segments(pages: list[bytes]) -> dict[str, bytes]:
    """The table's files, if a segment had four pages instead of 1 GB."""
    starts = range(0, len(pages) or 1, 4)
    return {f"{TABLE}.{n // 4}".removesuffix(".0"): b"".join(pages[n : n + 4]) for n in starts}


def test_a_standby_links_its_own_files_and_copies_the_rest(tmp_path: Path) -> None:
    leader = {TABLE: USED, MAP: USED, f"{TABLE}_vm": USED, UNLOGGED: USED, f"{UNLOGGED}_fsm": USED}
    new = linked(tmp_path, leader, {TABLE: USED, MAP: USED * 3, f"{UNLOGGED}_init": b""})
    for name in (TABLE, MAP):
        assert (new / name).samefile(tmp_path / "data" / name)
    assert (new / "base/5/1259").read_bytes() == b"catalog"
    assert (new / "pg_wal/1").read_bytes() == WAL
    assert {one.name for one in (new / "base/5").iterdir()} == {"1259", "16384", "16384_fsm"}


@pytest.mark.parametrize("seed", range(60))
def test_files_are_linked_if_and_only_if_they_differ_in_unused_pages(
    tmp_path: Path, seed: int
) -> None:
    draw = random.Random(seed)
    common = [draw.choice((USED, USED, ZERO)) for _ in range(draw.randrange(10))]
    kinds = (ZERO, EMPTY, USED) if seed % 3 == 0 else (ZERO, EMPTY)
    more = draw.choices(kinds, k=draw.randrange(10))
    leader, standby = draw.sample([in_segments(common), in_segments(common + more)], 2)
    if USED in more:
        with pytest.raises(Failed, match=f"{TABLE} .* but the leader"):
            linked(tmp_path, leader, standby)
        return
    new = linked(tmp_path, leader, standby)
    assert {str(one.relative_to(new)) for one in new.glob(f"{TABLE}*")} == standby.keys()
    for name, content in standby.items():
        assert (new / name).samefile(tmp_path / "data" / name)
        assert (new / name).read_bytes() == content


def test_a_missing_file_is_never_taken_for_an_empty_one(tmp_path: Path) -> None:
    with pytest.raises(Failed, match=f"{TABLE} is missing"):
        linked(tmp_path, {TABLE: b""}, {MAP: USED})


def test_unused_pages_are_found_across_a_real_segment(tmp_path: Path) -> None:
    file = write(tmp_path, {TABLE: b"", f"{TABLE}.1": ZERO * 60, f"{TABLE}.2": b""}) / TABLE
    with file.open("wb") as sparse:
        sparse.seek((1 << 30) - 5 * PAGE)
        sparse.write(USED + ZERO * 4)
    assert links.extent(file) == ((1 << 30) + 60 * PAGE, (1 << 30) - 4 * PAGE)


def test_what_another_data_folder_uses_is_never_discarded(tmp_path: Path) -> None:
    outside = write(tmp_path / "disk", {"wal/1": WAL, "space/PG_15_1/5/16384": USED})
    for name in ("data", "data.old"):
        folder = write(tmp_path / name, {"PG_VERSION": b"15\n"})
        (folder / "pg_wal").symlink_to("../disk/wal")
        (folder / "pg_tblspc").mkdir()
        (folder / "pg_tblspc/16500").symlink_to(outside / "space")
    folders.discard(tmp_path / "data.old")
    assert len([one for one in outside.rglob("*") if one.is_file()]) == 2
    (outside / "wal/lost+found").mkdir()
    folders.discard(tmp_path / "data")
    assert {one.name for one in tmp_path.rglob("*")} == {"disk", "wal", "space", "lost+found"}


def test_the_old_data_comes_back_unless_the_new_version_wrote_to_it(tmp_path: Path) -> None:
    upgraded(tmp_path, {TABLE: USED})
    places = {"old": "/old", "new": "/new", "data": str(tmp_path / "data"), "sockets": "/run"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", {})
        leader = Upgrade({**places, "port": 5432, "user": "postgres"})
    os.utime(leader.fresh / TABLE, (0, 0))
    write(leader.work, {"converted": b"0:731"})
    assert not leader._touched(leader.fresh)
    (leader.fresh / TABLE).write_text("new rows")
    assert leader.back() == {"whole": False}
    assert leader.back() == {"whole": False}, "also when it is asked again"
    assert not leader.fresh.exists()
    leader.clear()
    write(leader.data, {TABLE: USED})
    assert leader.back() == {"whole": True}, "its new copy may have become the leader"
