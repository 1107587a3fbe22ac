"""A repository's folder counts only on the disk where it belongs."""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.backups import repository
from pgstead.agent.backups.server import Failure, Server


def server_in(folder: Path, place: Path) -> Server:
    values: dict[str, Any] = {one.name: str(folder) for one in fields(Server)[:10]}
    (folder / "stanza").write_text("7\n")
    return Server(**values, place=str(place), cluster="main")


def test_a_folder_below_a_disk_that_is_missing_is_refused(tmp_path: Path) -> None:
    (tmp_path / "mounted").write_text(f"{tmp_path}/my disk\n")
    with pytest.raises(Failure, match=f"nothing is mounted on {tmp_path}/my disk"):
        repository.check_mounted(server_in(tmp_path, tmp_path / "my disk/shop"))
    repository.check_mounted(server_in(tmp_path, tmp_path / "my disk 2/shop"))


def test_so_is_one_below_what_fstab_wants_mounted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fstab = (
        f"/dev/a / ext4 defaults 0 1\n\n/dev/b {tmp_path}/my\\040disk ext4 defaults 0 2\n"
        f"#/dev/c {tmp_path}/old ext4 defaults\n/dev/d {tmp_path}/usb ext4 noauto\n"
        "/dev/e none swap sw\n"
    )
    monkeypatch.setattr("pgstead.agent.common.mounts.read_text", {"/etc/fstab": fstab}.get)
    with pytest.raises(Failure, match="nothing is mounted on"):
        repository.check_mounted(server_in(tmp_path, tmp_path / "my disk/shop"))
    for other in ("old", "usb"):
        repository.check_mounted(server_in(tmp_path, tmp_path / other))


def test_the_disk_that_has_the_archive_is_remembered(tmp_path: Path) -> None:
    (tmp_path / "mounted").write_text(f"{tmp_path}/shop\n")
    (tmp_path / "shop/main/archive/7").mkdir(parents=True)
    (tmp_path / "shop/main/archive/7/archive.info").touch()
    repository.check_mounted(server_in(tmp_path, tmp_path / "shop"))
    assert Path((tmp_path / "mounted").read_text().strip()).is_mount()
