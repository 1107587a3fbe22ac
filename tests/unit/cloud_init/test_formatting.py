"""A new data volume is formatted, and one with data never is."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.cloud_init.script import LABEL, first_boot_script, with_used_disk
from support.formatting import prepare, run_on, tag
from support.machines import machine

MIB = 1 << 20
SIZE = 1024 * MIB
NEW = first_boot_script(conventional(machine()), ("data",))
USED = first_boot_script(with_used_disk(conventional(machine()), "old"), ("data",))


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    file = tmp_path / "disk"
    file.touch()
    os.truncate(file, SIZE)
    yield file
    file.unlink()


def write(disk: Path, start: int, content: bytes) -> None:
    with disk.open("r+b") as file:
        file.seek(start)
        file.write(content)


def encrypt(disk: Path) -> None:
    """Give it the noise of a new encrypted volume, at each block group and at its end."""
    for start in (*range(0, SIZE, 128 * MIB), SIZE - MIB):
        write(disk, start, os.urandom(MIB))


def assert_refused(disk: Path, script: str, why: str = "left alone", before: str = "") -> None:
    result = prepare(disk, script, before)
    assert (result.returncode, tag(disk, "LABEL")) == (1, ""), result
    assert why in result.stdout


@pytest.mark.parametrize("kind", ["plain", "encrypted", "given"])
def test_a_new_volume_is_formatted_once(disk: Path, kind: str) -> None:
    script = USED if kind == "given" else NEW
    if kind == "encrypted":
        encrypt(disk)
    assert prepare(disk, script).returncode == 0
    assert tag(disk, "LABEL") == LABEL
    first = tag(disk, "UUID")
    assert prepare(disk, script).returncode == 0
    assert tag(disk, "UUID") == first


@pytest.mark.parametrize("damage", [bytes, os.urandom], ids=["zeros", "noise"])
@pytest.mark.parametrize("kind", ["plain", "encrypted"])
def test_user_data_that_runs_again_spares_a_damaged_file_system(
    disk: Path, kind: str, damage: Callable[[int], bytes]
) -> None:
    if kind == "encrypted":
        encrypt(disk)
    prepare(disk, NEW).check_returncode()
    first = tag(disk, "UUID")
    for start in (0, 128 * MIB, SIZE - MIB):
        write(disk, start, damage(MIB))
    assert_refused(disk, NEW)
    assert first in run_on(disk, 'dumpe2fs -h -o superblock=98304 -o blocksize=4096 "$1"').stdout


def test_noise_may_be_encrypted_data_on_a_volume_that_is_not_new(disk: Path) -> None:
    encrypt(disk)
    assert_refused(disk, USED)


@pytest.mark.parametrize("start", [0, SIZE - 3])
def test_unknown_content_is_left_alone(disk: Path, start: int) -> None:
    write(disk, start, b"row")
    assert_refused(disk, NEW)


def test_a_disk_that_cannot_be_read_is_left_alone(disk: Path) -> None:
    broken = Path("/proc/self/mem")  # reading its beginning fails with EIO
    before = f"blkid() {{ return 2; }}; blockdev() {{ echo {SIZE}; }}"
    assert_refused(broken, NEW, "cannot be read; it is left alone", before)
    assert_refused(disk, NEW, "blkid ended with 8", "blkid() { return 8; }")
