"""Standbys get the new version's files of links to their own; a server's programs stand still."""

from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.upgrades.major import PAGE, Failed, Upgrade

TABLE, MAP, UNLOGGED = "base/5/16384", "base/5/16384_fsm", "base/5/16400"
WAL = "wal".ljust(3 * PAGE, "\0") + "end"


def upgrade(place: Path) -> Upgrade:
    place.mkdir(exist_ok=True)
    (place / "data.upgrade").mkdir(exist_ok=True)
    folders = {"old": "/old", "new": "/new", "data": str(place / "data"), "sockets": "/run"}
    return Upgrade({**folders, "port": 5432, "user": "postgres"})


@pytest.fixture(autouse=True)
def control(monkeypatch: pytest.MonkeyPatch) -> None:
    """What pg_controldata says."""
    said: dict[str, Any] = {"Latest checkpoint's NextXID": "0:731"}
    monkeypatch.setattr(Upgrade, "_control", lambda *_: said)
    monkeypatch.setattr(Upgrade, "_major", lambda *_: 17)


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def leader(tmp_path: Path) -> Upgrade:
    """Its data of both versions, as pg_upgrade leaves it."""
    made = upgrade(tmp_path / "leader")
    write(made.data, {TABLE: "rows", MAP: "room", UNLOGGED: "passing", f"{UNLOGGED}_init": ""})
    write(made.fresh, {"PG_VERSION": "17\n", "base/5/1259": "catalog", "pg_wal/1": WAL})
    for name in (TABLE, MAP, UNLOGGED, f"{UNLOGGED}_init"):
        (made.fresh / name).hardlink_to(made.data / name)
    return made


def standby_with(tmp_path: Path, leader: Upgrade, files: dict[str, str]) -> Upgrade:
    made = upgrade(tmp_path / "standby")
    write(made.data, files)
    made.packed.write_text(leader._pack())
    return made


def test_a_standby_links_its_own_files_and_copies_the_rest(tmp_path: Path, leader: Upgrade) -> None:
    standby = standby_with(tmp_path, leader, {TABLE: "ROWS", MAP: "rm", f"{UNLOGGED}_init": ""})
    standby.lay()
    assert (standby.data / TABLE).samefile(standby.former / TABLE)
    assert (standby.data / "base/5/1259").read_text() == "catalog"
    assert (standby.data / "pg_wal/1").stat().st_nlink == 1
    assert (standby.data / "pg_wal/1").read_text() == WAL
    there = {str(one.relative_to(standby.data)) for one in standby.data.rglob("*")}
    assert MAP not in there, "servers make it anew"
    assert UNLOGGED not in there, "nothing of it is on a standby"
    assert not standby.packed.exists()


def test_a_file_that_differs_is_never_taken_for_the_leaders(
    tmp_path: Path, leader: Upgrade
) -> None:
    standby = standby_with(tmp_path, leader, {TABLE: "fewer rows"})
    with pytest.raises(Failed, match="differs from the leader's"):
        standby.lay()


def test_the_old_data_comes_back_unless_the_new_version_wrote_to_it(leader: Upgrade) -> None:
    leader._mark()
    assert not leader._touched(leader.fresh)
    (leader.fresh / TABLE).write_text("new rows")
    assert leader.back() == {"whole": False}
    assert leader.back() == {"whole": False}, "also when it is asked again"
    assert not leader.fresh.exists()
