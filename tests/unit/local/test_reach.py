from __future__ import annotations

import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from pgstead.errors import PlatformError
from pgstead.machine import File, path, replace_tokens
from pgstead.platforms.local.files import write_file
from pgstead.platforms.local.layout import lay_down
from pgstead.platforms.local.places import MachinePlaces
from pgstead.reach import local
from pgstead.reach.local import LocalReach


@pytest.fixture
def reach(tmp_path: Path) -> LocalReach:
    here = MachinePlaces(tmp_path, tmp_path / "run")
    return LocalReach(
        machine="m",
        folder=tmp_path,
        place=here.of,
        log=here.log,
        text=lambda text: replace_tokens(text, lambda _, name: str(here.of(name))),
        write=lay_down,
        acting=nullcontext,
        environment={"PATH": "/usr/bin:/bin"},
    )


def test_what_is_pushed_can_be_read(reach: LocalReach, tmp_path: Path) -> None:
    reach.push(File("/etc/app/conf", f"data: {path('/var/lib/app')}\n", mode=0o600))
    assert reach.read("/etc/app/conf") == f"data: {tmp_path}/var/lib/app\n"
    assert reach.read("/etc/none") is None
    with pytest.raises(PlatformError, match="cannot be read: Is a directory"):
        reach.read("/etc/app")


def test_commands_run_in_the_machines_folder(reach: LocalReach, tmp_path: Path) -> None:
    done = reach.run(["sh", "-c", f"pwd; echo {path('/etc/x')}; env | cut -d= -f1 | sort; exit 3"])
    assert done.code == 3
    lines = done.stdout.splitlines()
    assert lines[:2] == [str(tmp_path), f"{tmp_path}/etc/x"]
    assert set(lines[2:]) <= {"PATH", "PWD", "_", "SHLVL", "OLDPWD"}


def test_a_command_that_is_not_there_is_told_of(reach: LocalReach) -> None:
    with pytest.raises(PlatformError, match="m: the program /no/such is not installed"):
        reach.run(["/no/such"])


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the user")
def test_a_command_has_the_same_rights_with_and_without_setpriv(
    reach: LocalReach, monkeypatch: pytest.MonkeyPatch
) -> None:
    reach = replace(reach, user="nobody")
    rights = ["sh", "-c", "id -un; grep -E '^(Uid|Gid|Groups|Cap)' /proc/self/status; env"]
    quick = reach.run(rights).stdout
    assert quick.startswith("nobody\n")
    with pytest.raises(PlatformError, match="/no/such is not installed"):
        reach.run(["/no/such"])
    monkeypatch.setattr(local, "SETPRIV", Path("/no/such"))
    assert reach.run(rights).stdout == quick


@pytest.mark.parametrize("end", ["", "\n"])
def test_lines_stay_whole_wherever_a_block_begins(
    reach: LocalReach, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    lines = ["größer", "", "€" * 9, "x", "last"]
    write_file(tmp_path / "log/app.log", "\n".join(lines) + end)
    for block in range(1, 50):
        monkeypatch.setattr(local, "BLOCK", block)
        for count in range(7):
            assert list(reach.logs("app", lines=count)) == (lines[-count:] if count else [])


def test_the_last_lines_of_a_log(reach: LocalReach, tmp_path: Path) -> None:
    write_file(tmp_path / "log/app.log", "one\ntwo\nthree\n")
    assert list(reach.logs("app", lines=2)) == ["two", "three"]
    with pytest.raises(PlatformError, match="no log of a service 'nothing'") as caught:
        next(reach.logs("nothing"))
    assert caught.value.hint == "it has logs of: app"


def test_a_log_is_followed_through_growth_truncation_and_rotation(
    reach: LocalReach, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "log/app.log"
    write_file(log, "one\n")
    monkeypatch.setattr("pgstead.reach.local.FOLLOW_SECONDS", 0)
    followed = reach.logs("app", follow=True)
    assert next(followed) == "one"
    with log.open("a") as open_log:
        open_log.write("two\nthr")
        open_log.flush()
        assert next(followed) == "two"
        open_log.write("ee\n")
    assert next(followed) == "three"
    log.rename(log.with_name("app.log.1"))
    log.write_text("four\n")
    assert next(followed) == "four"
    log.write_text("5\n")
    assert next(followed) == "5"


def test_older_logs_are_read_if_they_were_written_to_since(
    reach: LocalReach, tmp_path: Path
) -> None:
    log = tmp_path / "log/app.log"
    for number, text in (("", "new\n"), (".1", "old\n"), (".2", "ancient\n")):
        write_file(log.with_name(f"app.log{number}"), text)
    os.utime(log.with_name("app.log.1"), (1000, 1000))
    os.utime(log.with_name("app.log.2"), (500, 500))
    assert list(reach.logs("app", since=900.0)) == ["old", "new"]
    assert list(reach.logs("app", since=900.0, lines=1)) == ["new"]
    assert list(reach.logs("app")) == ["new"]
