"""How much of its disks a machine uses, and what it is to use."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.engine.resource import Recorded
from pgstead.platforms.guests import inside
from pgstead.platforms.guests.inside import GIB, Given
from pgstead.reach.base import Finished, Reach

MIB = 1024**2


@pytest.fixture
def device() -> Iterator[Path]:
    """A file among the devices that stands for a disk of 4 GiB."""
    if not os.access("/dev/shm", os.W_OK):
        pytest.skip("/dev/shm cannot be written")
    with tempfile.NamedTemporaryFile(dir="/dev/shm", prefix="pgstead-disk-") as file:
        file.truncate(4 * GIB)
        yield Path(file.name)


class Here:
    """A machine's reach that runs the look here; `findmnt` and `lsblk` say what they are told."""

    def __init__(self, folder: Path, device: Path, kind: str) -> None:
        self.environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}"}
        for name, said in {"findmnt": f"{device} {kind}", "lsblk": ""}.items():
            (folder / name).write_text(f"#!/bin/sh\necho {said}\n")
            (folder / name).chmod(0o755)

    def run(self, words: list[str], *, timeout: float) -> Finished:
        done = subprocess.run(
            [sys.executable, *words[1:]],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )
        return Finished(done.returncode, done.stdout, done.stderr)


def look(here: Here, given: int) -> object:
    reach: Reach = here
    target = Recorded("machine.a", "machine", {})
    return inside.observed(reach, target, (), None, {"disk:data": Given("/data", given)}).values


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_a_file_system_that_did_not_grow_with_its_disk_is_seen(
    device: Path, tmp_path: Path, kind: str
) -> None:
    program = shutil.which(f"mkfs.{kind}", path=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    if program is None:
        pytest.skip(f"mkfs.{kind} is not installed")
    size = 1 * GIB
    words = {
        "ext4": ["-q", str(device), f"{size // 1024}k"],
        "xfs": ["-q", "-d", f"size={size}", str(device)],
    }
    subprocess.run([program, *words[kind]], check=True)
    assert look(Here(tmp_path, device, kind), 4 * GIB) == {"disk:data": 1}
    os.truncate(device, size)  # the machine has not seen yet that the disk is larger
    assert look(Here(tmp_path, device, kind), 4 * GIB) == {"disk:data": 1}
    assert look(Here(tmp_path, device, kind), size + 100 * MIB) == {}


def test_what_cannot_be_told_is_as_it_should_be(device: Path, tmp_path: Path) -> None:
    assert look(Here(tmp_path, device, "btrfs"), 4 * GIB) == {}
    assert look(Here(tmp_path, Path("overlay"), "overlay"), 4 * GIB) == {}


def test_the_question_is_one_python_program() -> None:
    asked = dict.fromkeys(("files", "paths", "units", "packages", "mounts"), ())
    packed = base64.b64encode(json.dumps(asked).encode()).decode()
    done = subprocess.run(
        agent.command("guests/observe.py", packed), capture_output=True, text=True, check=True
    )
    assert json.loads(done.stdout)["rooms"] == {}
