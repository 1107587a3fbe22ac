"""Old data that a restore has kept inside a folder outlives a rewind and a new copy."""

from pathlib import Path

import pytest
from patroni.postgresql import Postgresql
from patroni.postgresql.rewind import Rewind

from pgstead.agent.backups import disks
from pgstead.agent.patroni.kept_files import spare_kept_files

KEPT = "pgsql_tmp.DS_Store.kept-20270101T000000"


def create(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()


def files_in(folder: Path) -> set[str]:
    return {str(one.relative_to(folder)) for one in folder.rglob("*") if one.is_file()}


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Postgresql:
    """With its WAL and a tablespace in folders of their own."""
    for method in ("remove_data_directory", "data_directory_empty"):
        monkeypatch.setattr(Postgresql, method, getattr(Postgresql, method))
    monkeypatch.setattr(Rewind, "pg_rewind", lambda *_: files_in(tmp_path))
    spare_kept_files()
    create(tmp_path, "data/global/pg_control", "data/PG_VERSION", "wal/01", "space/PG_15_1/5")
    (tmp_path / "data/pg_tblspc").mkdir()
    (tmp_path / "data/pg_wal").symlink_to(tmp_path / "wal")
    (tmp_path / "data/pg_tblspc/16384").symlink_to(tmp_path / "space")
    found = object.__new__(Postgresql)
    vars(found).update(
        _data_dir=str(tmp_path / "data"),
        _pg_control=str(tmp_path / "data/global/pg_control"),
        set_role=lambda _: None,
    )
    return found


@pytest.mark.parametrize("folder", ["data", "wal", "space"])
def test_patroni_removes_only_the_servers_files(
    server: Postgresql, tmp_path: Path, folder: str
) -> None:
    create(tmp_path, f"{folder}/{KEPT}/old")
    assert not server.data_directory_empty()
    server.remove_data_directory()
    assert files_in(tmp_path) == {f"{folder}/{KEPT}/old"}
    assert server.data_directory_empty()


@pytest.mark.parametrize("folder", ["data", "wal", "space"])
def test_what_an_earlier_release_has_kept_is_renamed_before_a_rewind(
    server: Postgresql, tmp_path: Path, folder: str
) -> None:
    create(tmp_path, f"{folder}/pgsql_tmp.kept-20270101T000000/old")
    assert f"{folder}/{KEPT}/old" in Rewind(server).pg_rewind({})


def test_without_kept_data_patroni_removes_the_folders(server: Postgresql, tmp_path: Path) -> None:
    server.remove_data_directory()
    assert not list(tmp_path.iterdir())


def test_a_place_inside_has_a_name_that_pg_rewind_passes_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disks, "mount_points", lambda: {str(tmp_path)})
    assert disks.aside(str(tmp_path), ".kept-20270101T000000") == str(tmp_path / KEPT)
    (earlier := tmp_path / "pgsql_tmp.restoring").mkdir()
    assert disks.aside(str(tmp_path), ".restoring") == str(earlier)
