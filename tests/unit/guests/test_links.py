"""What root does below a folder of a service's user, who has put links there."""

from __future__ import annotations

import base64
import json
import os
import pwd
import shutil
import subprocess
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.agent.files import paths
from pgstead.agent.files.owners import give
from pgstead.machine import Directory
from pgstead.platforms.cloud_init.script import owners
from pgstead.reach.base import as_user

USER = "postgres"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        os.geteuid() != 0 or USER not in {user.pw_name for user in pwd.getpwall()},
        reason="it needs root, and the user postgres",
    ),
]


@pytest.fixture
def home(open_folder: Path) -> Path:
    """The folder of the service's user."""
    (folder := open_folder / "home").mkdir()
    shutil.chown(folder, USER)
    return folder


@pytest.fixture
def of_root(open_folder: Path) -> Path:
    """A folder of root's, with a folder and a file that is called `file` in it."""
    (inner := open_folder / "of-root/inner").mkdir(parents=True)
    (inner / "file").write_text("of root")
    (inner / "file").chmod(0o600)
    return inner.parent


def listing(folder: Path) -> str:
    words = ["find", str(folder), "-printf", "%p %u %g %m %s\n"]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


def run(name: str, *words: str | Path, given: str = "") -> subprocess.CompletedProcess[str]:
    argv = agent.command(name, *map(str, words))
    return subprocess.run(argv, input=given, capture_output=True, text=True, check=False)


def observed(path: Path) -> object:
    asked = {"paths": [str(path)], "files": [str(path)], "units": [], "packages": [], "mounts": []}
    done = run("guests/observe.py", base64.b64encode(json.dumps(asked).encode()).decode())
    return json.loads(done.stdout)["paths"][str(path)]


def everything(file: Path) -> list[subprocess.CompletedProcess[str]]:
    """Each program that root runs on a machine's files."""
    return [
        run("files/owners.py", file.parent, USER, "0750"),
        run("files/owners.py", file, USER, "-"),
        run("files/read.py", file),
        run("files/write_all.py", given=json.dumps([(str(file), "new", USER, 0o644)])),
        run("files/remove.py", file),
    ]


@pytest.mark.parametrize("way", ["link/inner/file", "inner/file", "twice/file", "up/inner/file"])
def test_no_link_leads_root_to_what_is_roots(home: Path, of_root: Path, way: str) -> None:
    (home / "link").symlink_to(of_root)
    (home / "inner").symlink_to(of_root / "inner")
    (home / "twice").symlink_to("inner")
    (home / "up").symlink_to("../home/../of-root")
    before = listing(of_root)
    assert observed(home / way) is None
    for done in everything(home / way):
        assert done.returncode == 1
        assert f"is a link in the hands of {USER}" in done.stderr
    assert listing(of_root) == before


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_a_linked_file_is_neither_read_nor_given_away_but_replaced(
    home: Path, of_root: Path, link: object
) -> None:
    link(of_root / "inner/file", home / "file")
    before = listing(of_root)
    assert observed(home / "file") is None
    assert [done.returncode for done in everything(home / "file")] == [0, 1, 1, 0, 0]
    assert listing(of_root) == before


def test_a_pipe_and_a_loop_hold_nothing_up(home: Path) -> None:
    os.mkfifo(home / "pipe")
    (home / "loop").symlink_to("loop")
    assert run("files/read.py", home / "pipe").stdout == "-\n"
    assert observed(home / "loop") is None


def test_a_link_that_comes_after_the_check_changes_nothing(home: Path, of_root: Path) -> None:
    (home / "logs").mkdir()
    before = listing(of_root)
    with paths.pinned(f"{home}/logs") as place:
        (home / "logs").rename(home / "former")
        (home / "logs").symlink_to(of_root)
        shutil.chown(place, USER)
    assert (home / "former").owner() == USER
    assert listing(of_root) == before


def test_a_hard_link_that_is_gone_before_the_check_is_refused(
    home: Path, of_root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.link(of_root / "inner/file", home / "file")
    original = paths._open

    def open_and_lose(folder: int, name: str, *, create: bool) -> int:
        entry = original(folder, name, create=create)
        if name == "file":
            (home / "file").unlink()
        return entry

    monkeypatch.setattr(paths, "_open", open_and_lose)
    with pytest.raises(PermissionError):
        give(f"{home}/file", USER, "-")


def test_the_links_of_an_operator_work(open_folder: Path) -> None:
    """One leads to the whole machine, and one to a new disk for the data, which is still root's."""
    for folder in ("machine/home", "disk"):
        (open_folder / folder).mkdir(parents=True)
    (open_folder / "base").symlink_to("machine")
    home = open_folder / "base/home"
    (home / "data").symlink_to(open_folder / "disk")
    folders = [Directory(str(home), 0o755, USER), Directory(f"{home}/data", 0o700, USER)]
    for words in owners(folders):
        give(*words)
    assert (open_folder / "disk").owner() == home.owner() == USER
    (home / "data/file").touch()
    assert [done.returncode for done in everything(home / "data/file")] == [0] * 5


def test_a_command_below_such_a_folder_runs_as_its_user(home: Path, of_root: Path) -> None:
    (home / "pg_tblspc").mkdir()
    (of_root / "PG_15").touch()
    (home / "pg_tblspc/1").symlink_to(of_root)
    words = as_user(USER, agent.command("rebuild/empty-tablespaces.sh", str(home)))
    assert subprocess.run(words, capture_output=True, check=False).returncode == 1
    assert (of_root / "PG_15").exists()
