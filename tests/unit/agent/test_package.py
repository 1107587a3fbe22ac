"""The agent's package on a machine: its versions, its launchers, and programs as one text."""

from __future__ import annotations

import ast
import json
import subprocess
import sys
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.agent import _joining, _package
from pgstead.agent.files import package_folder
from pgstead.agent.files.package_folder import installed, pack, version_of

pytestmark = pytest.mark.slow

MAIN = "pgstead/agent/shop/main.py"


def release(says: str) -> str:
    folders = ("pgstead", "pgstead/agent", "pgstead/agent/shop")
    empty = {f"{folder}/__init__.py": "" for folder in folders}
    main = "import sys\nfrom pgstead.agent.shop.word import WORD\nprint(WORD, *sys.argv[1:])\n"
    return pack({**empty, MAIN: main, "pgstead/agent/shop/word.py": f"WORD = {says!r}\n"})


def send(folder: Path, content: str, link: str = "current") -> None:
    """As a transport does it."""
    versions = folder / agent.PACKAGES
    versions.mkdir(0o755, exist_ok=True)
    (versions / f"{link}.json").write_text(content)
    words = agent.command("files/package_folder.py", str(versions / link))
    subprocess.run(words, check=True, umask=0o077)


def update(folder: Path, says: str) -> None:
    send(folder, release(says))
    (folder / "shop.py").write_text(agent.launcher(release(says), "shop/main.py"))


def start(*words: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-IS", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def versions(folder: Path) -> set[str]:
    return {path.name for path in (folder / agent.PACKAGES).iterdir() if not path.is_symlink()}


def test_a_launcher_starts_its_own_version_until_it_is_replaced(tmp_path: Path) -> None:
    update(tmp_path, "first")
    send(tmp_path, release("second"))
    assert start(tmp_path / "shop.py", "a b").stdout == "first a b\n"
    update(tmp_path, "second")
    assert start(tmp_path / "shop.py").stdout == "second\n"
    assert installed(str(tmp_path / "agent/current")) == release("second")


def test_a_version_goes_once_no_launcher_and_no_link_names_it(tmp_path: Path) -> None:
    send(tmp_path, release("sent"), link="sent")
    for says in ("first", "second", "third"):
        update(tmp_path, says)
    kept = ("sent", "second", "third")
    assert versions(tmp_path) == {version_of(release(says)) for says in kept}


def test_every_user_can_read_the_package_and_its_bytecode(tmp_path: Path) -> None:
    update(tmp_path, "first")
    paths = list((tmp_path / "agent" / version_of(release("first"))).rglob("*"))
    assert any(path.suffix == ".pyc" for path in paths)
    modes = {(path.is_dir(), path.stat().st_mode & 0o777) for path in paths}
    assert modes == {(True, 0o755), (False, 0o644)}


DAMAGE = {
    "edited": f"echo 'raise SystemExit(9)' > current/{MAIN}",
    "removed": f"rm current/{MAIN}",
    "added": "echo 'raise SystemExit(9)' > current/json.py",
    "bytecode cut off": "truncate -s 40 current/pgstead/agent/shop/__pycache__/word.*.pyc",
    "file closed": f"chmod 600 current/{MAIN}",
    "folder closed": "chmod 700 current/pgstead/agent",
    "all closed": "chmod 700 .",
    "folder for the link": "rm current; mkdir current; touch current/other",
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_changed_package_is_seen_and_repaired(tmp_path: Path, damage: str) -> None:
    update(tmp_path, "first")
    link = tmp_path / "agent/current"
    subprocess.run(["sh", "-ec", DAMAGE[damage]], cwd=link.parent, check=True)
    assert installed(str(link)) != release("first")
    send(tmp_path, release("first"))
    assert installed(str(link)) == release("first")
    assert start(tmp_path / "shop.py").stdout == "first\n"


@pytest.mark.parametrize("written", range(5))
def test_an_installation_that_ends_halfway_leaves_the_old_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written: int
) -> None:
    update(tmp_path, "first")
    link, write, room = tmp_path / "agent/current", package_folder.write_durably, [written]

    def until_full(*words: object, **options: object) -> None:
        room[0] -= 1
        if room[0] < 0:
            raise OSError(28, "No space left on device")
        write(*words, **options)

    monkeypatch.setattr(package_folder, "write_durably", until_full)
    with pytest.raises(OSError, match="No space"):
        package_folder.install(str(link), release("second"), 0o755)
    assert installed(str(link)) == release("first")
    assert start(tmp_path / "shop.py").stdout == "first\n"
    update(tmp_path, "second")
    assert start(tmp_path / "shop.py").stdout == "second\n"


def test_a_launcher_without_its_package_says_what_to_do(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(agent.launcher(release("first"), "shop/main.py"))
    done = start(tmp_path / "shop.py")
    assert done.returncode == 2
    assert done.stderr.endswith("cannot be read: run `pgstead up`\n")


def test_a_traceback_shows_the_real_file_and_its_line(tmp_path: Path) -> None:
    send(tmp_path, agent.package())
    (tmp_path / "agent.py").write_text(agent.launcher(agent.package(), "daemon/main.py"))
    said = start(tmp_path / "agent.py", tmp_path / "none.json").stderr
    assert f'{tmp_path}/agent/{version_of(agent.package())}/pgstead/agent/daemon/main.py"' in said
    assert "with open(sys.argv[1]" in said


def test_every_file_of_the_package_is_imported_without_pgstead_itself(tmp_path: Path) -> None:
    send(tmp_path, agent.package())
    names = (name.removesuffix(".py") for name in json.loads(agent.package()))
    modules = ", ".join(name.replace("/", ".") for name in names)
    done = start(
        "-c", f"import sys; sys.path[0] = sys.argv[1]; import {modules}", tmp_path / "agent/current"
    )
    assert (done.returncode, done.stderr) == (0, "")


FILES = {
    "a/first.py": '''"""Not sent."""
LIMIT = 1
def _twice(number: int) -> int:
    """Not sent."""
    return 2 * number
def first() -> int:
    return _twice(LIMIT)
def unused() -> str:
    return "not sent"
if __name__ == "__main__":
    print("not sent")
''',
    "a/main.py": r'''
from pgstead.agent.a.first import first as other, unused
LIMIT = 10
def _twice(text: str) -> str:
    # Not sent.
    return text + """\\ \'\'\'
# kept

"""
def first() -> None:
    raise KeyError(other(), LIMIT, _twice("x"))
if __name__ == "__main__":
    first()
''',
}


def test_joined_files_keep_their_own_names_and_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (_joining, _package):
        monkeypatch.setattr(module, "text_of", FILES.__getitem__)
    text = agent.command("a/main.py")[-1]
    assert "not sent" not in text.lower()
    said = start("-c", text).stderr
    assert 'File "pgstead/agent/a/main.py", line 11, in first' in said
    arguments = (2, 10, "x\\ '''\n# kept\n\n")
    assert said.splitlines()[-1] == f"KeyError: {arguments}"


def test_an_unrelated_edit_changes_no_installed_program(monkeypatch: pytest.MonkeyPatch) -> None:
    edited = {name: f"def extra() -> None:\n    pass\n\n{text}" for name, text in FILES.items()}
    texts = set()
    for files in (FILES, edited):
        for module in (_joining, _package):
            monkeypatch.setattr(module, "text_of", files.__getitem__)
        texts.add(agent.joined.__wrapped__("a/main.py"))
    (text,) = texts
    assert "# kept\\n\\n" in start("-c", text).stderr


def test_the_narrow_form_of_each_file_is_the_same_code() -> None:
    for name, text in json.loads(agent.package()).items():
        narrow = _joining._narrow(text, keeps_lines=False)
        assert ast.dump(ast.parse(narrow)) == ast.dump(ast.parse(text)), name
