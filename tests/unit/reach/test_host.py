"""Commands for a host, as its shell runs them."""

from __future__ import annotations

import json
import os
import pwd
import subprocess
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.errors import PlatformError
from pgstead.reach.host import PASSWORD, HostConnection, HostLogin, remote_command
from pgstead.reach.sudo import shortened

SUDO = """#!/bin/sh
# Asks for a password as sudo does, unless it was given a moment ago.
[ "$1" != --version ] || { echo "${SUDO_NAME:-Sudo version} 1"; exit; }
[ "$1" != -n ] || { shift 2; exec "$@"; }
shift 4
if [ ! -e "$ASKED" ]; then IFS= read -r given; [ "$given" = "pass word" ] || exit 1; fi
[ -z "${SUDO_NAME:-}" ] || cat >/dev/null # sudo-rs reads ahead
exec "$@"
"""


@pytest.fixture
def shell(tmp_path: Path) -> dict[str, str]:
    """An environment in which we are no root, and sudo is a stand-in."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "sudo").write_text(SUDO)
    (programs / "id").write_text("#!/bin/sh\necho 1000\n")
    for one in programs.iterdir():
        one.chmod(0o755)
    return {"PATH": f"{programs}:{os.environ['PATH']}", "ASKED": str(tmp_path / "asked")}


def run(command: str, given: str, shell: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["sh", "-c", command], input=given, env=shell, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("password", [None, "pass word"])
@pytest.mark.parametrize("asked_before", [False, True])
@pytest.mark.parametrize("name", ["", "sudo-rs"])
def test_a_command_reads_its_own_input_alone(
    shell: dict[str, str], password: str | None, name: str, *, asked_before: bool
) -> None:
    shell["SUDO_NAME"] = name
    if asked_before:
        Path(shell["ASKED"]).touch()
    command, before = remote_command(["cat"], 10, password)
    assert "pass word" not in command
    done = run(command, f"{before}first\nsecond", shell)
    assert (done.returncode, done.stdout, done.stderr) == (0, "first\nsecond", "")


@pytest.mark.parametrize("password", [None, "pass word"])
@pytest.mark.parametrize("name", ["", "sudo-rs"])
def test_the_variables_of_a_command_are_in_no_command_line(
    shell: dict[str, str], password: str | None, name: str
) -> None:
    shell["SUDO_NAME"] = name
    proxy = "http://me:hunter2'$x\\ *@proxy:3128"
    argv = ["env", f"http_proxy={proxy}", "EMPTY=", "sh", "-c", "printenv http_proxy EMPTY; cat"]
    command, before = remote_command(argv, 10, password)
    assert "hunter2" not in command
    assert run(command, f"{before}input", shell).stdout == f"{proxy}\n\ninput"


@pytest.mark.parametrize(("code", "told"), [(0, 0), (3, 3), (255, 254)])
def test_the_code_is_never_that_of_ssh_itself(shell: dict[str, str], code: int, told: int) -> None:
    command, before = remote_command(["sh", "-c", f"exit {code}"], 10, None)
    assert run(command, before, shell).returncode == told


@pytest.fixture
def connection(
    shell: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> HostConnection:
    """A connection to this machine, by a stand-in for ssh."""
    ssh = tmp_path / "bin/ssh"
    ssh.write_text('#!/bin/sh\nfor command; do :; done\nexec sh -c "$command"\n')
    ssh.chmod(0o755)
    for name, value in {**shell, PASSWORD: "pass word"}.items():
        monkeypatch.setenv(name, value)
    return HostConnection(HostLogin("db1", "192.0.2.1", "db1"), tmp_path / "sockets", "1")


def test_a_file_of_any_content_is_copied(connection: HostConnection, tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "new folder/target"
    source.write_bytes(bytes(range(256)) * 10000)
    connection.send(source, str(target), timeout=10)
    assert target.read_bytes() == source.read_bytes()
    assert [one.name for one in target.parent.iterdir()] == ["target"]


def test_a_file_that_arrives_incomplete_is_refused(
    connection: HostConnection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(b"whole")
    target.write_bytes(b"former")
    monkeypatch.setattr("pgstead.reach.host._WITH_FILE", 'shift; { cat -; echo half; } | "$@"')
    with pytest.raises(PlatformError, match="source could not be copied to host db1: it arrived"):
        connection.send(source, str(target), timeout=10)
    assert target.read_bytes() == b"former"


def test_many_files_are_written_at_once(tmp_path: Path) -> None:
    me = pwd.getpwuid(os.geteuid()).pw_name
    texts = [(f"{tmp_path}/new/{name}", f"{name}: ü\n", me, 0o640) for name in ("a", "b")]
    given = json.dumps(texts)
    subprocess.run(agent.command("files/write_all.py"), input=given, text=True, check=True)
    for path, text, _, mode in texts:
        assert Path(path).read_text(encoding="utf-8") == text
        assert Path(path).stat().st_mode & 0o7777 == mode
    assert len(list((tmp_path / "new").iterdir())) == len(texts)


def test_a_command_has_the_usual_umask_on_a_hardened_host(shell: dict[str, str]) -> None:
    command, before = remote_command(["sh", "-c", "umask"], 10, None)
    assert run(f"umask 077; {command}", before, shell).stdout == "0022\n"


@pytest.mark.parametrize(
    ("said", "given", "told"),
    [
        ("sudo: a password is required", False, "--ask-become-pass"),
        ("sudo: interactive authentication is required", False, "--ask-become-pass"),
        ("sudo-rs: interactive authentication is required", False, "--ask-become-pass"),
        ("sudo: 1 incorrect password attempt", True, "does not accept the password"),
        ("sudo-rs: Maximum 3 incorrect authentication attempts", True, "does not accept the"),
        ("sudo: Authentication failed, try again.", True, "does not accept the password"),
        ("sudo: I'm sorry ops. I'm afraid I can't do that", True, "sudoers"),
        ("Sorry, user ops is not allowed to execute 'x' as root on db1.", True, "sudoers"),
        ("ops is not in the sudoers file.", True, "sudoers"),
        ("sudo: Password expired, contact your system administrator", True, "Password expired"),
    ],
)
def test_a_refusal_of_either_sudo_is_understood(
    connection: HostConnection,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    said: str,
    told: str,
    *,
    given: bool,
) -> None:
    (tmp_path / "bin/sudo").write_text(f'#!/bin/sh\necho "{said}" >&2\nexit 1\n')
    (tmp_path / "bin/ssh").write_text(
        '#!/bin/sh\n[ "$1" != -G ] || exit 0\nfor command; do :; done\nexec sh -c "$command"\n'
    )
    if not given:
        monkeypatch.delenv(PASSWORD)
    with pytest.raises(PlatformError) as raised:
        connection.execute(["id"], timeout=10)
    assert told in f"{raised.value.message} {raised.value.hint}"


LONG_PROGRAM = "# it's $ü\n" * 500


@pytest.mark.parametrize("name", ["", "sudo-rs"])
def test_sudo_gets_the_name_of_a_long_program_and_not_its_text(
    connection: HostConnection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setenv("SUDO_NAME", name)
    log = tmp_path / "log"
    (tmp_path / "bin/sudo").write_text(SUDO.replace("\n", f'\necho "$*" >>{log}\n', 1))
    argv = ["sh", "-c", f'{LONG_PROGRAM}echo "$1"; cat; exit 3', "probe", "c 'd"]
    done = connection.execute(argv, timeout=60)
    assert (done.code, done.stdout, done.stderr) == (3, "c 'd\n", "")
    assert "probe c 'd" in log.read_text()
    assert "ü" not in log.read_text()
    assert connection.execute(argv, timeout=60, stdin="input").stdout == "c 'd\ninput"


@pytest.mark.parametrize("end", [0, -1, -5])
def test_a_command_that_arrives_in_part_is_not_run(end: int) -> None:
    argv, text = shortened(["echo", LONG_PROGRAM, "/var/lib/folder"], "")
    done = subprocess.run(argv, input=text[:end], capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert done.stdout == ""
