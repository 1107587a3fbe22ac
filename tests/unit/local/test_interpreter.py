"""The Python in which the servers of the platform `local` run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pgstead.platforms.local import interpreter, processes
from pgstead.platforms.local.account import Account

ACCOUNT = Account("me", os.getuid(), os.getgid(), Path("/"), switch=False)
SYSTEM = Path("/usr/bin/python3").resolve()
OWN = Path(sys.executable).resolve()


@pytest.mark.skipif(SYSTEM.name == OWN.name, reason="the system has no other version of Python")
@pytest.mark.parametrize(
    ("python", "environment", "program", "expected"),
    [
        (SYSTEM, "own", "patroni", True),
        (SYSTEM, "copy", "patroni", True),
        (OWN, "own", "patroni", False),
        (SYSTEM, "of-the-user", "patroni", False),
        (SYSTEM, "own", "agent", False),
    ],
)
def test_only_its_own_patroni_in_another_python_is_outdated(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    python: Path,
    environment: str,
    program: str,
    *,
    expected: bool,
) -> None:
    programs = tmp_path / environment / "bin"
    programs.mkdir(parents=True)
    (programs / "python").symlink_to(python)
    script = programs / program
    script.write_text(f"#!{programs}/python\nprint(flush=True)\nopen(0).read()\n")
    script.chmod(0o755)
    monkeypatch.setattr(interpreter, "environment", lambda _: tmp_path / "copy")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "own"))
    with subprocess.Popen([script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout
        child.stdout.readline()
        process = processes.find(child.pid)
        assert process is not None
        assert interpreter.is_outdated(process, ACCOUNT) is expected
    assert not interpreter.is_outdated(process, ACCOUNT)


def test_the_copy_of_a_private_python_uses_its_own_libraries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As conda's, whose OpenSSL is newer than the system's."""
    private, copy = tmp_path / "private", tmp_path / "copy"
    private.mkdir(mode=0o700)
    (private / "base").symlink_to(sys.base_prefix)
    monkeypatch.setattr(sys, "base_prefix", str(private / "base"))
    python = interpreter._base(copy, copy)
    assert python.is_relative_to(copy)
    code = "import sqlite3, ssl; print(ssl.OPENSSL_VERSION, sqlite3.sqlite_version)"
    said = [subprocess.check_output([each, "-Ic", code]) for each in (python, sys.executable)]
    assert said[0] == said[1]
